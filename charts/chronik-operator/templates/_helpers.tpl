{{- define "chronik-operator.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "chronik-operator.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" }}
{{- else }}
{{- $name := default .Chart.Name .Values.nameOverride }}
{{- if contains $name .Release.Name }}
{{- .Release.Name | trunc 50 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name $name | trunc 50 | trimSuffix "-" }}
{{- end }}
{{- end }}
{{- end }}

{{- define "chronik-operator.selectorLabels" -}}
app.kubernetes.io/name: {{ include "chronik-operator.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "chronik-operator.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "chronik-operator.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: chronik
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "chronik-operator.serviceAccountName" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "chronik-operator.fullname" .) .Values.serviceAccount.name }}
{{- else }}
{{- required "serviceAccount.name must name an existing ServiceAccount when serviceAccount.create is false" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{/* The image reference of {repository, tag, digest}. */}}
{{- define "chronik-operator.image" -}}
{{- if .digest }}
{{- printf "%s@%s" .repository .digest }}
{{- else }}
{{- printf "%s:%s" .repository .tag }}
{{- end }}
{{- end }}

{{/* The container security context, without the user. */}}
{{- define "chronik-operator.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* Not empty on OpenShift. */}}
{{- define "chronik-operator.isOpenShift" -}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}true{{ end }}
{{- end }}

{{/* The security context of the operator's pod. OpenShift assigns user and group, and rejects pods that name others. */}}
{{- define "chronik-operator.podSecurity" -}}
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (or .Values.podSecurityContext (include "chronik-operator.isOpenShift" .)) }}
{{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001) }}
{{- end }}
{{- range $field, $value := .Values.podSecurityContext }}
{{- $_ := set $context $field $value }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{/* How a ServiceMonitor or PodMonitor finds the brokers. */}}
{{- define "chronik-operator.brokerSelectors" -}}
selector:
  matchLabels:
    app.kubernetes.io/name: chronik
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: chronik-operator
namespaceSelector:
  {{- if .Values.watchNamespaces }}
  matchNames:
    {{- toYaml .Values.watchNamespaces | nindent 4 }}
  {{- else }}
  any: true
  {{- end }}
{{- end }}

{{/* How it scrapes them. The argument is what it has found: "service" or "pod". */}}
{{- define "chronik-operator.brokerEndpoint" -}}
port: admin
path: /metrics
# Secured brokers use HTTPS, each cluster with its own authority. A scrape sends no credentials.
tlsConfig:
  insecureSkipVerify: true
relabelings:
  - targetLabel: job
    replacement: chronik-broker
  - sourceLabels: [__meta_kubernetes_pod_annotation_chronik_io_peer_tls]
    regex: .+
    targetLabel: __scheme__
    replacement: https
  # The dashboard uses this label to distinguish clusters.
  - sourceLabels: [__meta_kubernetes_{{ . }}_label_chronik_io_cluster]
    targetLabel: broker_cluster
{{- end }}
