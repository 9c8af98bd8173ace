{{- range $name, $topic := .Values.topics }}
---
apiVersion: chronik.io/v1alpha1
kind: ChronikTopic
metadata:
  name: {{ printf "%s-%s" (include "chronik-cluster.name" $) $name | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik-cluster.labels" $ | nindent 4 }}
spec:
  clusterRef:
    name: {{ include "chronik-cluster.name" $ | quote }}
  topicName: {{ default $name $topic.topicName | quote }}
  {{- with $topic.partitions }}
  partitions: {{ int . }}
  {{- end }}
  {{- with $topic.replicas }}
  replicas: {{ int . }}
  {{- end }}
  {{- with $topic.minInSyncReplicas }}
  minInSyncReplicas: {{ int . }}
  {{- end }}
  {{- with $topic.walProfile }}
  walProfile: {{ . | quote }}
  {{- end }}
  {{- if kindIs "slice" $topic.leaderRacks }}
  leaderRacks: {{ toJson $topic.leaderRacks }}
  {{- end }}
  {{- if kindIs "bool" $topic.tiered }}
  tiered: {{ $topic.tiered }}
  {{- end }}
  {{- /* An empty map is not the same as no map: it resets every setting of the topic. */}}
  {{- if kindIs "map" $topic.config }}
  config:
    {{- include "chronik-cluster.settings" $topic.config | nindent 4 }}
  {{- end }}
  {{- with $topic.deletionPolicy }}
  deletionPolicy: {{ . }}
  {{- end }}
  {{- if kindIs "bool" $topic.deletionProtection }}
  deletionProtection: {{ $topic.deletionProtection }}
  {{- end }}
  {{- with $topic.adoptionPolicy }}
  adoptionPolicy: {{ . }}
  {{- end }}
{{- end }}
