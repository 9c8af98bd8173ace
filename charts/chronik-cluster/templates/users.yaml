{{- range $name, $user := .Values.users }}
---
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: {{ printf "%s-%s" (include "chronik-cluster.name" $) $name | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik-cluster.labels" $ | nindent 4 }}
spec:
  clusterRef:
    name: {{ include "chronik-cluster.name" $ | quote }}
  userName: {{ default $name $user.userName | quote }}
  {{- with omit $user "userName" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
