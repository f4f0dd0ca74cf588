{{- if .Values.disruptionBudget.enabled -}}
# One node at a time, however many there are: any two may hold a majority of a group's replicas.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "flotilla.metadata" (list . "") }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "flotilla.labels" . }}
{{- end }}
