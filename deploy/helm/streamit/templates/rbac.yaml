apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-rollout
  labels: {{- include "streamit.labels" $ | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-rollout
  labels: {{- include "streamit.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [ apps ], resources: [ statefulsets ], verbs: [ get ], resourceNames: [ {{ .Release.Name }} ] }
  - { apiGroups: [ "" ], resources: [ pods ], verbs: [ list ] }
  - apiGroups: [ "" ]
    resources: [ pods/eviction ]
    verbs: [ create ]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ $.Release.Name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-rollout
  labels: {{- include "streamit.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-rollout }
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}-rollout, namespace: {{ quote .Release.Namespace }} }
{{- if .Values.zones.enabled }}
{{- $role := printf "streamit-zone.%s.%s" .Release.Namespace .Release.Name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [ "" ], resources: [ nodes ], verbs: [ get ] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }} }
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
