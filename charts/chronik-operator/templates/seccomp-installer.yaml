{{- if .Values.seccompInstaller.enabled }}
{{- $name := printf "%s-seccomp" (include "chronik-operator.fullname" .) }}
{{- $namespace := .Values.seccompInstaller.namespace }}
{{- $profile := .Files.Get "files/seccomp/io-uring.json" }}
{{- if eq $namespace .Release.Namespace }}
{{- fail "seccompInstaller.namespace must differ from the release namespace: the installer needs a hostPath volume, which the pod security standard `restricted` forbids" }}
{{- end }}
{{- if .Values.seccompInstaller.createNamespace }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ $namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    # `baseline` and `restricted` forbid hostPath volumes. Run nothing else in this namespace.
    pod-security.kubernetes.io/enforce: privileged
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
data:
  io-uring.json: |-
    {{- $profile | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
{{- if and .Values.rbac.create (include "chronik-operator.isOpenShift" .) }}
# No other of OpenShift's security context constraints allows root, a hostPath volume and a seccomp profile together.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:privileged
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ $namespace | quote }}
---
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    app.kubernetes.io/component: seccomp-installer
spec:
  selector:
    matchLabels:
      {{- include "chronik-operator.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: seccomp-installer
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 100%
  template:
    metadata:
      labels:
        {{- include "chronik-operator.labels" . | nindent 8 }}
        app.kubernetes.io/component: seccomp-installer
      annotations:
        # A changed profile replaces the pods, which then write it.
        chronik.io/profile-hash: {{ sha256sum $profile | trunc 16 | quote }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.seccompInstaller.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        # The kubelet's directory is owned by root. Without capabilities, root can do little else than write there.
        runAsUser: 0
        runAsGroup: 0
        seccompProfile:
          type: RuntimeDefault
        {{- if include "chronik-operator.isOpenShift" . }}
        # SELinux keeps ordinary containers from writing to the node's directories.
        seLinuxOptions:
          type: spc_t
        {{- end }}
      containers:
        - name: installer
          image: {{ include "chronik-operator.image" .Values.image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [chronik-operator, install-seccomp]
          args:
            - --source=/profiles/io-uring.json
            - --target=/host/{{ .Values.seccompInstaller.profile }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              memory: 64Mi
          securityContext:
            {{- include "chronik-operator.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: profiles
              mountPath: /profiles
              readOnly: true
            - name: host
              mountPath: /host
      terminationGracePeriodSeconds: 5
      {{- with .Values.seccompInstaller.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.seccompInstaller.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      volumes:
        - name: profiles
          configMap:
            name: {{ $name }}
        - name: host
          hostPath:
            path: {{ .Values.seccompInstaller.hostDirectory }}
            type: DirectoryOrCreate
{{- end }}
