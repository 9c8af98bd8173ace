{{- if .Values.crds.install }}
{{- /* The files are generated from the operator's Rust types. The annotation keeps the CRDs, and with them every
cluster, topic and user, when the chart is uninstalled. */}}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" }}
{{- $crd := $.Files.Get $path | fromYaml }}
{{- $labels := include "chronik-operator.labels" $ | fromYaml }}
{{- $_ := set $crd.metadata "labels" (merge (default dict $crd.metadata.labels) $labels) }}
{{- $_ := set $crd.metadata "annotations" (merge (dict "helm.sh/resource-policy" "keep") (default dict $crd.metadata.annotations)) }}
---
{{ toYaml $crd }}
{{- end }}
{{- end }}
