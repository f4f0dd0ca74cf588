{{- $points := .Values.restorePoints | default dict }}
{{- if $points.enabled }}
{{- $labels := dict "app.kubernetes.io/name" "flotilla-recorder" "app.kubernetes.io/instance" .Release.Name }}
{{- $folder := print (include "flotilla.backupDestination" . | trimSuffix "/") "/points" }}
{{- $args := list "restore-point" "record" $folder (print "--every=" $points.every) }}
{{- with $points.keep }}{{ $args = concat $args (list (print "--keep=" .) "--yes") }}{{ end -}}
apiVersion: apps/v1
kind: Deployment
{{ include "flotilla.metadata" (list . "-points") }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      {{- include "flotilla.podFields" . | nindent 6 }}
      {{- include "flotilla.backupPod" (dict "root" . "name" "recorder" "args" $args) | nindent 6 }}
{{- end }}
