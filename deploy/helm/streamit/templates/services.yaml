{{- $name := include "streamit.fullname" . }}
# Gives each pod its name. Nodes must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "streamit.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "streamit.nodeLabels" . | nindent 4 }}
  ports:
    - { name: clients, port: 8080 }
    - { name: nodes, port: 8081 }
    - { name: metrics, port: 9090 }
    - { name: kafka, port: 9092 }
---
# Clients start here. It has only the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-bootstrap
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
spec:
  selector: {{- include "streamit.nodeLabels" . | nindent 4 }}
  ports:
    - { name: clients, port: 8080 }
    - { name: console, port: 9090 }
    - { name: kafka, port: 9092 }
    {{- range $portName, $port := include "streamit.optionalPorts" . | fromYaml }}
    # By name, so that during a rollout only the pods that have the port get requests.
    - { name: {{ $portName }}, port: {{ $port }}, targetPort: {{ $portName }} }
    {{- end }}
{{- if .Values.external.enabled }}
{{- range $n := until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $n }}-external
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.external.annotations | replace "{n}" (toString $n) }}
spec:
  type: {{ $.Values.external.type }}
  publishNotReadyAddresses: true # a node can lead some partitions while others catch up
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $n }}
  ports:
    - name: external
      port: 9094
      {{- if eq $.Values.external.type "NodePort" }}
      nodePort: {{ add $.Values.external.firstNodePort $n }}
      {{- end }}
{{- end }}
{{- end }}
