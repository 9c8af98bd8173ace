{{- $monitor := .Values.metrics.podMonitor }}
{{- if $monitor.enabled }}
{{- if .Values.metrics.serviceMonitor.enabled }}
{{- fail "enable only one of metrics.podMonitor and metrics.serviceMonitor: with both, every pod is scraped twice" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "chronik-operator.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    {{- with $monitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "chronik-operator.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: operator
  namespaceSelector:
    matchNames: [{{ .Release.Namespace | quote }}]
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: {{ $monitor.interval }}
      scrapeTimeout: {{ $monitor.scrapeTimeout }}
      relabelings:
        - targetLabel: job
          replacement: chronik-operator
---
# The brokers of every cluster.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "chronik-operator.fullname" . }}-brokers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    {{- with $monitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "chronik-operator.brokerSelectors" . | nindent 2 }}
  podMetricsEndpoints:
    - interval: {{ $monitor.interval }}
      scrapeTimeout: {{ $monitor.scrapeTimeout }}
      {{- include "chronik-operator.brokerEndpoint" "pod" | nindent 6 }}
{{- end }}
