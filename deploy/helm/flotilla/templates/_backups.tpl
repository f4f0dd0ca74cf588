{{/* The containers and volumes of a pod that writes to the backups' destination. Takes root, name and args. */}}
{{- define "flotilla.backupPod" -}}
{{- $backup := .root.Values.backup }}
{{- if eq (empty $backup.s3Url) (empty $backup.existingClaim) }}
  {{- fail "backups need one destination: set either backup.s3Url or backup.existingClaim" }}
{{- else if and $backup.s3Url (not $backup.environmentSecret) }}
  {{- fail "backup.s3Url needs the store's credentials in backup.environmentSecret" }}
{{- end -}}
containers:
  - name: {{ .name }}
    args: {{ toJson .args }}
    {{- with .root }}
    {{- include "flotilla.containerFields" . | nindent 4 }}
    env:
      - { name: FLOTILLA_NODES, value: "{{ include "flotilla.serviceHost" . }}:7101" }
      - { name: TMPDIR, value: /scratch }
      {{- include "flotilla.clientVariables" . | nindent 6 }}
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
  {{- include "flotilla.credentialsVolume" (dict "root" . "tokenSecret" $backup.tokenSecret) | nindent 2 }}
  - { name: scratch, emptyDir: {} }
  {{- with $backup.existingClaim }}
  - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
  {{- end }}
{{- end }}
{{- end }}

{{- define "flotilla.backupDestination" -}}
{{ .Values.backup.s3Url | default (print "/backups/" (include "flotilla.name" .)) }}
{{- end }}
