{{- $name := include "streamit.fullname" . }}
{{- $scheme := empty (include "streamit.https" .) | ternary "HTTP" "HTTPS" }}
{{- $s3Secret := and .Values.tieredStorage.enabled .Values.tieredStorage.secretName }}
{{- $forwarderSecrets := include "streamit.forwarderSecrets" . | fromYaml }}
{{- $split := include "streamit.split" . | fromJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "streamit.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
  annotations:
    streamit/chart: {{ quote .Chart.Name }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  # No pod is ready without a majority, so all must start at once. With that policy, RollingUpdate would stop a pod
  # while another is down. The Job of rollout.yaml replaces the pods instead.
  podManagementPolicy: Parallel
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{- include "streamit.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      {{- $podLabels := .Values.podLabels | default dict }}
      labels: {{- merge (include "streamit.nodeLabels" . | fromYaml) $podLabels | toYaml | nindent 8 }}
      annotations:
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
        # Unlike a ConfigMap, this reaches a pod only when the rollout replaces it.
        streamit/config: | {{- $split.config | nindent 10 }}
        {{- with $split.secrets }}
        # A new secret replaces the pods too. This hash is scrypt, which makes guessing slow.
        streamit/secrets: {{ derivePassword 1 "maximum" (toJson .) $.Release.Namespace $name | quote }}
        {{- end }}
    spec:
      {{- include "streamit.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 600 # for many partitions on a slow disk; a stuck node ends by itself
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "streamit.nodeLabels" . | nindent 20 }}
      {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.label | quote }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "streamit.nodeLabels" . | nindent 14 }}
      initContainers:
        - name: zone
          {{- include "streamit.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - | {{- print (.Files.Get "files/api.sh") (.Files.Get "files/zone.sh") | trim | nindent 14 }}
          env:
            - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: ZONE_LABEL, value: {{ .Values.zones.label | quote }} }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: api, mountPath: /mnt/api }
            - { name: zone, mountPath: /mnt/zone }
      {{- end }}
      containers:
        - name: streamit
          {{- include "streamit.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - | {{- .Files.Get "files/node.sh" | trim | nindent 14 }}
          env:
            {{- include "streamit.domainEnv" . | nindent 12 }}
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: PEER_HOST, value: "$(POD).{{ $name }}" }
            - { name: CLIENT_HOST, value: "$(POD).$(DOMAIN)" }
            {{- if .Values.manualStart }}
            - { name: START_FILE, value: /mnt/manual/start }
            {{- end }}
            {{- if .Values.external.enabled }}
            - { name: MACHINE_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
            - { name: EXTERNAL_HOST, value: {{ .Values.external.host | default "$(MACHINE_IP)" | quote }} }
            - { name: FIRST_NODE_PORT, value: {{ .Values.external.firstNodePort | quote }} }
            {{- end }}
            # For `kubectl exec POD -- streamit ...`.
            - { name: STREAMIT_SERVER, value: "$(CLIENT_HOST):8080" }
            {{- if .Values.tls.secretName }}
            - { name: STREAMIT_TLS_CA, value: /mnt/tls/ca.crt }
            {{- end }}
            {{- if .Values.auth.secretName }}
            - { name: STREAMIT_USER, value: {{ .Values.auth.superuser | quote }} }
            - { name: STREAMIT_PASSWORD_FILE, value: /mnt/auth/password }
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: clients, containerPort: 8080 }
            - { name: nodes, containerPort: 8081 }
            - { name: metrics, containerPort: 9090 }
            - { name: kafka, containerPort: 9092 }
            {{- range $portName, $port := include "streamit.optionalPorts" . | fromYaml }}
            - { name: {{ $portName }}, containerPort: {{ $port }} }
            {{- end }}
            {{- if .Values.external.enabled }}
            - { name: external, containerPort: 9094 }
            {{- end }}
          {{- if not .Values.manualStart }}
          # The process works. A missing majority must not restart a pod.
          livenessProbe:
            httpGet: { path: /live, port: 9090, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
          {{- end }}
          # The node serves clients, and its replicas have caught up since it started.
          readinessProbe:
            httpGet: { path: /in-sync, port: 9090, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/streamit }
            - { name: config, mountPath: /mnt/config }
            {{- if .Values.manualStart }}
            - { name: manual, mountPath: /mnt/manual }
            {{- end }}
            {{- if .Values.zones.enabled }}
            - { name: zone, mountPath: /mnt/zone }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /mnt/tls }
            {{- end }}
            {{- if .Values.auth.secretName }}
            - { name: auth, mountPath: /mnt/auth }
            {{- end }}
            {{- if $s3Secret }}
            - { name: s3, mountPath: /mnt/s3 }
            {{- end }}
            {{- if $forwarderSecrets }}
            - { name: forwarder, mountPath: /mnt/forwarder }
            {{- end }}
            {{- if $split.secrets }}
            - { name: secret-options, mountPath: /mnt/options }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          downwardAPI:
            items:
              - { path: streamit.cfg, fieldRef: { fieldPath: "metadata.annotations['streamit/config']" } }
        {{- if .Values.manualStart }}
        - { name: manual, emptyDir: {} }
        {{- end }}
        {{- if .Values.zones.enabled }}
        - { name: zone, emptyDir: {} }
        {{- include "streamit.apiVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.tls.secretName }}
        - { name: tls, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.auth.secretName }}
        - name: auth
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
            items: [ { key: {{ $.Values.auth.superuser | quote }}, path: password } ]
        {{- end }}
        {{- with $s3Secret }}
        - { name: s3, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- if $forwarderSecrets }}
        - name: forwarder
          secret:
            secretName: {{ quote .Values.httpForwarder.secretName }}
            defaultMode: 0440
            items:
              {{- range $key, $_ := $forwarderSecrets }}
              - { key: {{ $key }}, path: {{ $key }} }
              {{- end }}
        {{- end }}
        {{- if $split.secrets }}
        - { name: secret-options, secret: { secretName: {{ $name }}-options, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  # Volumes outlive their pods. With `whenScaled: Delete`, scaling to 0 would delete all records.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ ReadWriteOnce ]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # so that an upgrade can fix pods that do not start
  selector:
    matchLabels: {{- include "streamit.nodeLabels" . | nindent 6 }}
