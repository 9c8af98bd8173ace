{{- if .Values.rbac.create }}
{{- $account := include "chronik-operator.serviceAccountName" . }}
{{- $name := include "chronik-operator.fullname" . }}
# Cluster-scoped resources.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-cluster
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
rules:
  # Address, rack and state of a broker's node.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  # To find out whether a volume was on a lost node, and whether another node has a free one.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list]
  # To explain why a volume is not bound yet.
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get, list, watch]
  # To detect that the CRD itself is being deleted: finalizers must not block that.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [chronikclusters.chronik.io, chroniktopics.chronik.io, chronikusers.chronik.io, chroniklinks.chronik.io]
    verbs: [get]
  {{- if .Values.watchNamespaces }}
  # When a namespace is deleted, the operator's Role in it may go before topics, users and links do. The operator must still be able
  # to remove their finalizers.
  - apiGroups: [chronik.io]
    resources: [chroniktopics]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [chronik.io]
    resources: [chroniktopics/status, chroniktopics/finalizers]
    verbs: [get, update, patch]
  - apiGroups: [chronik.io]
    resources: [chronikusers, chroniklinks]
    verbs: [get, list, watch, patch]
  - apiGroups: [chronik.io]
    resources: [chronikusers/status, chroniklinks/status]
    verbs: [patch]
  - apiGroups: [chronik.io]
    resources: [chronikclusters]
    verbs: [get, list, watch]
  # To report that nobody watches the namespace of a cluster.
  - apiGroups: [chronik.io]
    resources: [chronikclusters/status]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-cluster
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}-cluster
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, patch]
  - apiGroups: ["", events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-lease
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ . | quote }}
  labels:
    {{- include "chronik-operator.labels" $ | nindent 4 }}
rules:
  {{- include "chronik-operator.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ . | quote }}
  labels:
    {{- include "chronik-operator.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ $.Release.Namespace | quote }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
rules:
  {{- include "chronik-operator.rules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
---
# For users: aggregated into the built-in roles `view`, `edit` and `admin`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-view
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [chronik.io]
    resources: [chronikclusters, chroniktopics, chronikusers, chroniklinks]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-edit
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [chronik.io]
    resources: [chronikclusters, chroniktopics, chronikusers, chroniklinks]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [chronik.io]
    resources: [chronikclusters/scale]
    verbs: [update, patch]
{{- end }}
