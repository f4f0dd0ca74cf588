{{- if .Values.networkPolicy.enabled }}
{{- $ports := (include "flotilla.listeners" . | fromYaml).ports -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "flotilla.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels: {{ include "flotilla.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
        {{- range .Values.networkPolicy.extraClients }}
        - {{ toJson . }}
        {{- end }}
      ports:
        {{- range $name, $_ := $ports }}
        - { port: {{ $name }}, protocol: {{ .protocol }} }
        {{- end }}
    - from:
        - podSelector:
            matchLabels: {{ include "flotilla.labels" . }}
      ports:
        - { port: peer, protocol: TCP }
    {{- with .Values.externalService.ports }}
    - ports:
        {{- range $name, $_ := . }}
        - { port: {{ $name }}, protocol: {{ (get $ports $name).protocol }} }
        {{- end }}
    {{- end }}
{{- end }}
