{{/* The StatefulSet, the clients' Service and the cluster. A CronJob's name, with its suffix, may have 52 characters. */}}
{{- define "flotilla.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-flotilla") (contains "flotilla" .Release.Name) }}
{{- if gt (len $name) 45 }}{{ fail (print "choose a shorter release name; this has over 45 characters: " $name) }}{{ end }}
{{- $name }}
{{- end }}

{{- define "flotilla.serviceHost" -}}
{{ include "flotilla.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "flotilla.nodeDomain" -}}
{{ include "flotilla.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A format for printf, which takes a node's number. */}}
{{- define "flotilla.nodeHostFormat" -}}
{{ include "flotilla.name" . }}-%v.{{ include "flotilla.nodeDomain" . }}
{{- end }}

{{- define "flotilla.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "flotilla.name" .) "-tls") }}
{{- end }}

{{- define "flotilla.tokenSecret" -}}
{{ .Values.firstToken.existingSecret | default (print (include "flotilla.name" .) "-token") }}
{{- end }}

{{/* "true" until the cluster is known to exist: a pod was ready, or the last revision's Job has founded it. */}}
{{- define "flotilla.mayFound" -}}
{{- if kindIs "string" .Values.bootstrap }}
  {{- $name := include "flotilla.name" . }}
  {{- $readyPods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "status" "readyReplicas" 0 }}
  {{- $previous := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-membership") | dig "data" dict }}
  {{- $job := lookup "batch/v1" "Job" .Release.Namespace (print $name "-create-" (dig "revision" "0" $previous)) }}
  {{- /* A release of an earlier chart has no revision here, and founded its cluster by itself. */}}
  {{- $wasAllowed := or (empty $previous) (and (hasKey $previous "revision") (eq $previous.bootstrap "true")) }}
  {{- and (not $readyPods) $wasAllowed (not (dig "status" "succeeded" 0 $job)) }}
{{- else }}
  {{- .Values.bootstrap }}
{{- end }}
{{- end }}

{{/* They also select the nodes, so the pods of jobs must not have them. */}}
{{- define "flotilla.labels" -}}
{ app.kubernetes.io/name: flotilla, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}

{{/* Takes the root and a suffix for the name. */}}
{{- define "flotilla.metadata" -}}
metadata:
  name: {{ include "flotilla.name" (first .) }}{{ last . }}
  namespace: {{ quote (first .).Release.Namespace }}
  labels: {{ include "flotilla.labels" (first .) }}
{{- end }}
