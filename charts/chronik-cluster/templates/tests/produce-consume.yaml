{{- if include "chronik-cluster.hasTest" . }}
{{- $name := include "chronik-cluster.name" . }}
{{- /* Two pods, one after the other. The first retries until the broker responds. The second runs only once, so that a
retry cannot hide a failure. The broker's image has no shell; `chronik bench --verify` creates a topic, writes to it,
reads every record back, compares all bytes, and deletes the topic. */}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test-ready
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-cluster.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: OnFailure
  activeDeadlineSeconds: {{ int .Values.test.timeoutSeconds }}
  {{- include "chronik-cluster.testPod" . | nindent 2 }}
  containers:
    - name: wait
      {{- include "chronik-cluster.testContainer" . | nindent 6 }}
      command:
        - chronik
        - topics
        - list
        - --bootstrap={{ include "chronik-cluster.bootstrap" . }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-cluster.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  activeDeadlineSeconds: {{ int .Values.test.timeoutSeconds }}
  {{- include "chronik-cluster.testPod" . | nindent 2 }}
  containers:
    - name: produce-and-consume
      {{- include "chronik-cluster.testContainer" . | nindent 6 }}
      command:
        - chronik
        - bench
        - --bootstrap={{ include "chronik-cluster.bootstrap" . }}
        - --verify
        - --acks=all
        - --partitions=1
        - --producers=2
        - --warmup=0
        - --rate=200
        - --duration={{ int .Values.test.seconds }}
{{- end }}
