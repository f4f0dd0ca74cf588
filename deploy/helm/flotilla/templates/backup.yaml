{{- $backup := .Values.backup }}
{{- if $backup.enabled -}}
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
          {{- $args := list "backup" (include "flotilla.backupDestination" .) "--dated" (print "--keep=" (int $backup.keep)) }}
          {{- include "flotilla.backupPod" (dict "root" . "name" "backup" "args" $args) | nindent 10 }}
{{- end }}
