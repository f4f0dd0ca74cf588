{{- $ports := (include "flotilla.listeners" . | fromYaml).ports -}}
# The client endpoint: any ready node can serve any request.
apiVersion: v1
kind: Service
{{ include "flotilla.metadata" (list . "") }}
spec:
  selector: {{ include "flotilla.labels" . }}
  ports:
    {{- range $name, $_ := $ports }}
    - { name: {{ $name }}, port: {{ .number }}, targetPort: {{ $name }}, protocol: {{ .protocol }} }
    {{- end }}
---
# The nodes' own names. They must resolve before the nodes are ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
{{ include "flotilla.metadata" (list . "-nodes") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "flotilla.labels" . }}
  ports:
    - { name: peer, port: 7201, targetPort: peer }
    {{- range $name, $_ := $ports }}
    - { name: {{ $name }}, port: {{ .number }}, targetPort: {{ $name }}, protocol: {{ .protocol }} }
    {{- end }}
{{- if .Values.externalService.ports }}
---
apiVersion: v1
kind: Service
{{ include "flotilla.metadata" (list . "-external") }}
  annotations: {{ toJson .Values.externalService.annotations }}
spec:
  type: {{ .Values.externalService.type }}
  selector: {{ include "flotilla.labels" . }}
  ports:
    {{- range $name, $number := .Values.externalService.ports }}
    - { name: {{ $name }}, port: {{ $number }}, targetPort: {{ $name }}, protocol: {{ (get $ports $name).protocol }} }
    {{- end }}
{{- end }}
