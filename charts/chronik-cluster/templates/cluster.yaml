apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: {{ include "chronik-cluster.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-cluster.labels" . | nindent 4 }}
  {{- with .Values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with include "chronik-cluster.image" . }}
  image: {{ . | quote }}
  {{- end }}
  {{- with .Values.image.pullPolicy }}
  imagePullPolicy: {{ . | quote }}
  {{- end }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  pools:
    - name: {{ .Values.pool.name | quote }}
      firstBrokerId: {{ int .Values.pool.firstBrokerId }}
      replicas: {{ int .Values.pool.replicas }}
      {{- with .Values.pool.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      storage:
        {{- with .Values.storage.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        size: {{ .Values.storage.size | quote }}
        {{- with .Values.storage.claimMetadata }}
        claimMetadata:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- if .Values.storage.disposable }}
        disposable: true
        {{- end }}
        {{- if .Values.storage.walVolume.enabled }}
        walVolume:
          {{- with .Values.storage.walVolume.storageClassName }}
          storageClassName: {{ . | quote }}
          {{- end }}
          size: {{ .Values.storage.walVolume.size | quote }}
          {{- with .Values.storage.walVolume.claimMetadata }}
          claimMetadata:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        {{- end }}
      {{- with .Values.pool.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.pool.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.pool.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.pool.podLabels }}
      podLabels:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.pool.podAnnotations }}
      podAnnotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.pool.terminationGracePeriodSeconds }}
      {{- range $field, $value := pick .Values.pool "roles" "antiAffinity" "brokersPerNode" "affinity" "topologySpreadConstraints" "podTemplate" }}
      {{- if $value }}
      {{- dict $field $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
    {{- range $name, $pool := .Values.extraPools }}
    {{- if $pool }}
    {{- if eq $name $.Values.pool.name }}
    {{- fail (printf "extraPools.%s has the same name as `pool`: rename one of them" $name) }}
    {{- end }}
    - name: {{ $name | quote }}
      {{- toYaml $pool | nindent 6 }}
    {{- end }}
    {{- end }}
  {{- range $field, $value := pick .Values "rackLabel" "logLevel" "serviceAccountAnnotations" "ipFamilyPolicy" "ipFamilies" "secretMetadata" "onNodeLost" "authorization" "certificates" "tier" "restoreFrom" "restoreAt" "restoreChoice" }}
  {{- if $value }}
  {{- dict $field $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  io:
    engine: {{ .Values.io.engine }}
    seccompProfile:
      type: {{ .Values.io.seccompProfile.type }}
      {{- with .Values.io.seccompProfile.localhostProfile }}
      localhostProfile: {{ . | quote }}
      {{- end }}
  {{- with .Values.walProfiles }}
  walProfiles:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.balance }}
  balance: {{ . }}
  {{- end }}
  {{- with .Values.defaultWalProfile }}
  defaultWalProfile: {{ . | quote }}
  {{- end }}
  listeners:
    {{- toYaml .Values.listeners | nindent 4 }}
  {{- with .Values.config }}
  config:
    {{- include "chronik-cluster.settings" . | nindent 4 }}
  {{- end }}
  rollout:
    unavoidable: {{ .Values.rollout.unavoidable }}
    {{- with .Values.rollout.maintenanceWindows }}
    maintenanceWindows:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  {{- if not .Values.disruptionBudget.enabled }}
  disruptionBudget:
    enabled: false
  {{- end }}
  {{- if .Values.holdFeatureLevel }}
  holdFeatureLevel: true
  {{- end }}
  {{- if .Values.paused }}
  paused: true
  {{- end }}
  {{- with .Values.restart }}
  restart:
    requestedAt: {{ required "restart.requestedAt is required" .requestedAt | quote }}
    {{- with .brokerIds }}
    brokerIds:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- if .force }}
    force: true
    {{- end }}
  {{- end }}
  deletionPolicy: {{ .Values.deletionPolicy }}
  networkPolicy:
    enabled: {{ .Values.networkPolicy.enabled }}
    {{- with .Values.networkPolicy.metricsFrom }}
    metricsFrom:
      {{- toYaml . | nindent 6 }}
    {{- end }}
