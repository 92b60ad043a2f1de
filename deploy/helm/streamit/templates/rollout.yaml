{{- if not .Values.manualStart }}
{{- $name := include "streamit.fullname" . }}
{{- $users := deepCopy (.Values.auth.users | default dict) }}
{{- if and .Values.auth.secretName .Values.monitoring.enabled }}
{{- $rules := get $users .Values.monitoring.user | default list }}
{{- $users = set $users .Values.monitoring.user (append $rules (dict "allow" (list "describe") "cluster" true)) }}
{{- end }}
# Replaces the old pods, and then creates the users and their rules. Helm waits for it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "streamit.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "streamit.selectorLabels" . | nindent 8 }}
        app.kubernetes.io/component: rollout
    spec:
      {{- include "streamit.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      restartPolicy: Never
      containers:
        - name: rollout
          {{- include "streamit.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - | {{- print (.Files.Get "files/api.sh") (.Files.Get "files/rollout.sh") | trim | nindent 14 }}
              {{- if .Values.auth.secretName }}
              {{- .Files.Get "files/rules.sh" | trim | nindent 14 }}
              {{- end }}
              {{- range $user, $rules := $users }}
              streamit user create {{ $user }} --replace --new-password-file /mnt/auth/{{ $user }}
              {{- range $rules }}
              add_rules --principal User:{{ $user }}
                {{- with .allow }} --allow {{ join "," . }}{{ end }}
                {{- with .deny }} --deny {{ join "," . }}{{ end }}
                {{- range .topics }} --topic {{ squote . }}{{ end }}
                {{- range .groups }} --group {{ squote . }}{{ end }}
                {{- range .transactionalIds }} --transactional-id {{ squote . }}{{ end }}
                {{- if .cluster }} --cluster{{ end }}
              {{- end }}
              {{- end }}
              {{- if .Values.auth.secretName }}
              remove_other_rules
              {{- end }}
          env:
            - { name: NAME, value: {{ quote $name }} }
            {{- include "streamit.domainEnv" . | nindent 12 }}
            - name: SELECTOR
              value: {{ include "streamit.nodeLabels" . | replace ": " "=" | replace "\"" "" | replace "\n" "," }}
            {{- if .Values.auth.secretName }}
            - { name: STREAMIT_SERVER, value: "{{ $name }}-0.$(DOMAIN):8080" }
            - { name: STREAMIT_TLS_CA, value: /mnt/tls/ca.crt }
            - { name: STREAMIT_USER, value: {{ .Values.auth.superuser | quote }} }
            - { name: STREAMIT_PASSWORD_FILE, value: "/mnt/auth/$(STREAMIT_USER)" }
            {{- end }}
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { cpu: 500m, memory: 256Mi }
          volumeMounts:
            - { name: api, mountPath: /mnt/api }
            - { name: tmp, mountPath: /tmp } # for rules.sh, and large here-strings of bash
            {{- if .Values.auth.secretName }}
            - { name: tls, mountPath: /mnt/tls }
            - { name: auth, mountPath: /mnt/auth }
            {{- end }}
      volumes:
        {{- include "streamit.apiVolume" . | nindent 8 }}
        - { name: tmp, emptyDir: {} }
        {{- if .Values.auth.secretName }}
        - name: tls
          secret: { secretName: {{ quote .Values.tls.secretName }}, items: [ { key: ca.crt, path: ca.crt } ] }
        - { name: auth, secret: { secretName: {{ quote .Values.auth.secretName }}, defaultMode: 0440 } }
        {{- end }}
{{- end }}
