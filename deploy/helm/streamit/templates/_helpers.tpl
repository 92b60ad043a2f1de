{{/* The name of the StatefulSet, with which all other names begin. A dependency leaves the bare name of the release to
its parent, unless it runs under that name already. .Chart.Name is the alias, if there is one. */}}
{{- define "streamit.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if .Values.nameOverride }}
{{- .Release.Name }}-{{ .Values.nameOverride }}
{{- else if .Chart.IsRoot }}
{{- .Release.Name }}
{{- else if include "streamit.owns" (list . (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name)) }}
{{- .Release.Name }}
{{- else }}
{{- .Release.Name }}-{{ .Chart.Name | lower | replace "_" "-" }}
{{- end }}
{{- end }}

{{/* Takes a list of the context and a StatefulSet. Not empty if this release has created it, under the same alias.
That of version 0.4 has no annotation for the alias. */}}
{{- define "streamit.owns" -}}
{{- $top := first . }}
{{- $set := last . }}
{{- $isBroker := dig "spec" "template" "metadata" "annotations" "streamit/config" "" $set }}
{{- $release := dig "spec" "selector" "matchLabels" "app.kubernetes.io/instance" "" $set }}
{{- $alias := dig "metadata" "annotations" "streamit/chart" $top.Chart.Name $set }}
{{- if and $isBroker (eq $release $top.Release.Name) (eq $alias $top.Chart.Name) }}true{{ end }}
{{- end }}

{{/* A selector is immutable, so the cluster with the bare name of the release is "streamit" under any alias. */}}
{{- define "streamit.selectorLabels" -}}
{{- $isBare := eq (include "streamit.fullname" .) .Release.Name -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default (ternary "streamit" .Chart.Name $isBare) | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Pods do not get these labels, or each version of the chart would restart them. */}}
{{- define "streamit.labels" -}}
{{ include "streamit.selectorLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: streamit-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "streamit.nodeLabels" -}}
{{ include "streamit.selectorLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The full name of a pod is POD.DOMAIN. */}}
{{- define "streamit.domain" -}}
{{ include "streamit.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The same as variables of a container. They stay correct if Kustomize changes the namespace. */}}
{{- define "streamit.domainEnv" -}}
- { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
- { name: DOMAIN, value: "{{ include "streamit.fullname" . }}.$(NAMESPACE).svc.{{ .Values.clusterDomain }}" }
{{- end }}

{{/* Not empty if the HTTP port has TLS. That port cannot serve both kinds of connection. */}}
{{- define "streamit.https" -}}
{{ if and .Values.tls.secretName (eq .Values.tls.mode "require") }}true{{ end }}
{{- end }}

{{/* The ports for clients that a value turns on, as YAML: each name with its number. */}}
{{- define "streamit.optionalPorts" }}
{{- if (.Values.schemaRegistry).enabled }}
registry: 8085
{{- end }}
{{- if (.Values.httpRecords).enabled }}
records: 8086
{{- end }}
{{- if (.Values.mqtt).enabled }}
mqtt: 1883
{{- end }}
{{- end }}

{{/* The options of forwarder_http that come from its Secret, as YAML: each with its file. */}}
{{- define "streamit.forwarderSecrets" }}
{{- if (.Values.httpForwarder).secretName }}
{{- range .Values.httpForwarder.secretKeys | default (list "secret") }}
{{ . }}: file:/mnt/forwarder/{{ . }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "streamit.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets | default (.Values.global).imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "streamit.container" -}}
{{- $image := .Values.image }}
{{- if and (.Values.global).imageRegistry (not (regexMatch "^([^/]*[.:][^/]*|localhost)/" $image)) }}
{{- $image = print .Values.global.imageRegistry "/" $image }}
{{- end -}}
image: {{ quote $image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ ALL ] }
{{- end }}

{{/* The credentials of files/api.sh. The container of a node does not mount them. */}}
{{- define "streamit.apiVolume" -}}
- name: api
  projected:
    sources:
      - serviceAccountToken: { path: token }
      - configMap: { name: kube-root-ca.crt }
{{- end }}
