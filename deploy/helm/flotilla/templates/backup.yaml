{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
{{- if eq (empty $backup.s3Url) (empty $backup.existingClaim) }}
  {{- fail "backups need one destination: set either backup.s3Url or backup.existingClaim" }}
{{- else if and $backup.s3Url (not $backup.environmentSecret) }}
  {{- fail "backup.s3Url needs the store's credentials in backup.environmentSecret" }}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
{{ include "flotilla.metadata" (list . "-backup") }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int $backup.activeDeadlineSeconds }}
      template:
        spec:
          {{- include "flotilla.podFields" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "flotilla.containerFields" . | nindent 14 }}
              args:
                - backup
                - {{ $backup.s3Url | default (print "/backups/" (include "flotilla.name" .)) | quote }}
                - --dated
                - --keep={{ int $backup.keep }}
              env:
                - { name: FLOTILLA_NODES, value: "{{ include "flotilla.serviceHost" . }}:7101" }
                - { name: TMPDIR, value: /scratch }
                {{- include "flotilla.clientVariables" . | nindent 16 }}
              {{- with $backup.environmentSecret }}
              envFrom:
                - secretRef: { name: {{ quote . }} }
              {{- end }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
                - { name: scratch, mountPath: /scratch }
                {{- if $backup.existingClaim }}
                - { name: backups, mountPath: /backups }
                {{- end }}
          volumes:
            {{- include "flotilla.credentialsVolume" (dict "root" . "tokenSecret" $backup.tokenSecret) | nindent 12 }}
            - { name: scratch, emptyDir: {} }
            {{- with $backup.existingClaim }}
            - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
            {{- end }}
{{- end }}
