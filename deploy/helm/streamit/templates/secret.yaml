{{- with (include "streamit.split" . | fromJson).secrets }}
# The secret options that the values contain. The configuration refers to them as files.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "streamit.fullname" $ }}-options
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
data:
  {{- range $key, $value := . }}
  {{ quote $key }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
