{{- $name := include "streamit.fullname" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "streamit.nodeLabels" . | nindent 6 }}
  policyTypes: [ Ingress ]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "streamit.selectorLabels" . | nindent 14 }}
    - ports: [ { port: 8080 }, { port: 9092 }{{ range include "streamit.optionalPorts" . | fromYaml }}, { port: {{ . }} }{{ end }} ]
      from: {{ toJson .Values.networkPolicy.clients }}
    - ports: [ { port: 9090 } ]
      from: {{ toJson .Values.networkPolicy.http }}
    {{- if .Values.external.enabled }}
    - ports: [ { port: 9094 } ]
      from: {{ toJson .Values.networkPolicy.external }}
    {{- end }}
{{- end }}
