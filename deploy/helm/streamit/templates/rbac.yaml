{{- $name := include "streamit.fullname" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
rules:
  - { apiGroups: [ apps ], resources: [ statefulsets ], verbs: [ get ], resourceNames: [ {{ $name }} ] }
  - { apiGroups: [ "" ], resources: [ pods ], verbs: [ list ] }
  - apiGroups: [ "" ]
    resources: [ pods/eviction ]
    verbs: [ create ]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ $name }}-{{ . }}
      {{- end }}
  {{- if .Values.auth.secretName }}
  - { apiGroups: [ "" ], resources: [ configmaps ], verbs: [ get, patch ], resourceNames: [ {{ $name }}-rules ] }
---
# The Job of rollout.yaml lists the ACL rules that it has added here. An upgrade leaves that list alone.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-rules
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }} }
{{- if .Values.zones.enabled }}
{{- $role := printf "streamit-zone.%s.%s" .Release.Namespace $name }}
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
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
