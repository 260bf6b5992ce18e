{{- include "hypercache.normalize" . -}}
{{- if .Values.backup.enabled }}
{{- $tls := .Values.tls.existingSecret }}
{{- $section := merge (dict "preStopSeconds" "0") .Values.backup }}
{{- $pod := include "hypercache.podValues" (list . $section "backup" 30) | fromJson }}
{{- $s3 := .Values.backup.s3.url | default "" | trimSuffix "/" }}
{{- if and $s3 (not (hasPrefix "s3://" $s3)) }}
{{- fail "backup.s3.url must start with s3://" }}
{{- end }}
{{- if not (and .Values.backup.schedule .Values.backup.timeoutSeconds) }}
{{- fail "backup.schedule and backup.timeoutSeconds must not be empty" }}
{{- end }}
{{- if lt (int .Values.backup.keep) 1 }}
{{- fail "backup.keep must be at least 1" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "hypercache.metadata" (list . "backup" .Names.backup) | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int .Values.backup.timeoutSeconds }}
      template:
        metadata:
          {{- include "hypercache.podMetadata" (list $pod false) | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "hypercache.pod" $pod | nindent 10 }}
          containers:
            - name: backup
              {{- include "hypercache.container" $pod | nindent 14 }}
              workingDir: /backup
              command:
                - sh
                - -ec
                - |
                  # As process 1, the shell would ignore the signal.
                  trap 'exit 143' TERM
                  REDISCLI_AUTH=`cat /run/secrets/hypercache/password`
                  export REDISCLI_AUTH
                  # Only the shell gets the signal that stops the pod.
                  trap 'kill $!; wait $!' TERM
                  hypercache backup {{ with $s3 }}{{ squote . }}/{{ end }}"{{ .Names.full }}-`date -u +%Y%m%dT%H%M%SZ`.backup" \
                    {{- if $tls }}
                    --ca=/run/secrets/tls/ca.crt \
                    {{- end }}
                    --url=redis{{ if $tls }}s{{ end }}://{{ .Names.full }}.{{ .Release.Namespace }}.svc:6379 &
                  wait $!
                  {{- if not $s3 }}
                  ls -r {{ .Names.full }}-????????T??????Z.backup | tail -n +{{ add1 .Values.backup.keep }} | xargs -r rm
                  {{- end }}
              {{- if $s3 }}
              envFrom:
                - secretRef: {name: {{ required "backup.s3.existingSecret must name the secret with the AWS variables" .Values.backup.s3.existingSecret | quote }}}
              {{- end }}
              resources: {{- toYaml .Values.backup.resources | nindent 16 }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: secrets, mountPath: /run/secrets/hypercache, readOnly: true}
                {{- if $tls }}
                - {name: tls, mountPath: /run/secrets/tls, readOnly: true}
                {{- end }}
          volumes:
            - name: backup
              {{- if $s3 }}
              emptyDir: {}
              {{- else }}
              persistentVolumeClaim:
                claimName: {{ required "backup.existingClaim must name the claim for the backups, unless backup.s3.url is set" .Values.backup.existingClaim | quote }}
              {{- end }}
            - name: secrets
              secret: {secretName: {{ include "hypercache.secret" . }}, items: [{key: password, path: password}]}
            {{- if $tls }}
            - name: tls
              secret: {secretName: {{ quote $tls }}, items: [{key: ca.crt, path: ca.crt}]}
            {{- end }}
{{- end }}
