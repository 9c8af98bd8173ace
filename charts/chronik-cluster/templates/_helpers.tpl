{{- define "chronik-cluster.name" -}}
{{- $name := default .Release.Name .Values.name }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) }}
{{- fail (printf "the cluster name %q may only contain lowercase letters, digits and '-', and must start with a letter: set `name`" $name) }}
{{- end }}
{{- if gt (len $name) 32 }}
{{- fail (printf "the cluster name %q is longer than 32 characters: set `name`" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* These must not match the labels by which the operator selects broker pods. */}}
{{- define "chronik-cluster.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: chronik
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The broker image; empty if the operator's default is to be used. */}}
{{- define "chronik-cluster.image" -}}
{{- with .Values.image }}
{{- if and .repository .digest }}
{{- printf "%s@%s" .repository .digest }}
{{- else if .repository }}
{{- printf "%s:%s" .repository .tag }}
{{- end }}
{{- end }}
{{- end }}

{{- define "chronik-cluster.testImage" -}}
{{- .Values.test.image | default (include "chronik-cluster.image" .) | default "localhost/chronik-broker:dev" }}
{{- end }}

{{/* Settings as strings. Helm reads all numbers as floating-point ones, and would write large ones with an exponent. */}}
{{- define "chronik-cluster.settings" -}}
{{- $settings := dict }}
{{- range $name, $value := . }}
{{- if and (kindIs "float64" $value) (gt $value 9007199254740991.0) }}
{{- fail (printf "config: %s: this number is too large for Helm, put it in quotes" $name) }}
{{- end }}
{{- if and (kindIs "float64" $value) (eq $value (floor $value)) }}
{{- $value = int64 $value }}
{{- end }}
{{- if kindIs "slice" $value }}
{{- $value = join "," $value }}
{{- end }}
{{- $_ := set $settings $name (toString $value) }}
{{- end }}
{{- toYaml $settings }}
{{- end }}

{{/* The port of the first internal listener. */}}
{{- define "chronik-cluster.port" -}}
{{- $ports := list }}
{{- range .Values.listeners }}
{{- if eq (default "internal" .type) "internal" }}
{{- $ports = append $ports (int .port) }}
{{- end }}
{{- end }}
{{- if not $ports }}
{{- fail "at least one of `listeners` must be of type internal" }}
{{- end }}
{{- first $ports }}
{{- end }}

{{- define "chronik-cluster.bootstrap" -}}
{{- printf "%s-bootstrap:%s" (include "chronik-cluster.name" .) (include "chronik-cluster.port" .) }}
{{- end }}

{{/* Not empty if `helm test` is enabled, and needs no credentials or has them. */}}
{{- define "chronik-cluster.hasTest" -}}
{{- range .Values.listeners }}
{{- if and $.Values.test.enabled (eq (int .port) (int (include "chronik-cluster.port" $))) }}
{{- if or $.Values.test.userSecret (not (or .tls (kindIs "map" .tls) .authentication $.Values.authorization)) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Common pod spec of the `helm test` pods. They conform to the pod security standard `restricted`. */}}
{{- define "chronik-cluster.testPod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
terminationGracePeriodSeconds: 5
{{- with .Values.test.userSecret }}
volumes:
  - name: user
    secret:
      secretName: {{ . | quote }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.pool.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- /* OpenShift assigns user and group, and rejects pods that name others. */}}
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 10001
  runAsGroup: 10001
  {{- end }}
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "chronik-cluster.testContainer" -}}
image: {{ include "chronik-cluster.testImage" . | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- if .Values.test.userSecret }}
env:
  - name: CHRONIK_COMMAND_CONFIG
    value: /etc/kafka/client.properties
volumeMounts:
  - name: user
    mountPath: /etc/kafka
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
resources:
  requests:
    cpu: 50m
    memory: 32Mi
  limits:
    memory: 256Mi
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}
