{{- define "streamit.labels" -}}
app.kubernetes.io/name: streamit
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "streamit.nodeLabels" -}}
{{ include "streamit.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The full name of a pod is POD.DOMAIN. */}}
{{- define "streamit.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Not empty if the HTTP port has TLS. That port cannot serve both kinds of connection. */}}
{{- define "streamit.https" -}}
{{ if and .Values.tls.secretName (eq .Values.tls.mode "require") }}true{{ end }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "streamit.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "streamit.container" -}}
image: {{ .Values.image | quote }}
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
