{{/* base.yaml links to the plain manifest, which is the source of the default ports, the probes and the pods' restrictions. */}}
{{- define "flotilla.basePod" -}}
{{ (.Files.Get "base.yaml" | fromYaml).spec.template | toYaml }}
{{- end }}

{{- define "flotilla.baseContainer" -}}
{{ (include "flotilla.basePod" . | fromYaml).spec.containers | first | toYaml }}
{{- end }}

{{/* The fields that nodes and jobs share. */}}
{{- define "flotilla.podFields" -}}
{{ omit (include "flotilla.basePod" . | fromYaml).spec "containers" "volumes" "topologySpreadConstraints" | toYaml }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "flotilla.containerFields" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{ (include "flotilla.baseContainer" . | fromYaml).securityContext | toJson }}
{{- end }}

{{- define "flotilla.clientVariables" -}}
- { name: FLOTILLA_CA_FILE, value: /etc/flotilla/authority.pem }
- { name: FLOTILLA_TOKEN_FILE, value: /etc/flotilla/token }
{{- end }}

{{/* The volume at /etc/flotilla, with mode 0440. Takes `root`, and optionally `isNode` and another `tokenSecret`. */}}
{{- define "flotilla.credentialsVolume" -}}
{{- $values := .root.Values -}}
- name: credentials
  projected:
    defaultMode: 288
    sources:
      - secret:
          name: {{ include "flotilla.tlsSecret" .root | quote }}
          items:
            - { key: {{ quote $values.tls.keys.authority }}, path: authority.pem }
            {{- if .isNode }}
            - { key: {{ quote $values.tls.keys.certificate }}, path: node.pem }
            - { key: {{ quote $values.tls.keys.key }}, path: node-key.pem }
            {{- end }}
      {{- range $service, $authority := $values.tls.clientAuthorities }}
      {{- if and $.isNode ($authority).existingSecret }}
      - secret:
          name: {{ quote $authority.existingSecret }}
          items:
            - { key: {{ $authority.key | default "ca.crt" | quote }}, path: {{ $service }}-client-authority.pem }
      {{- end }}
      {{- end }}
      - secret:
          name: {{ .tokenSecret | default (include "flotilla.tokenSecret" .root) | quote }}
          items:
            - { key: {{ empty .tokenSecret | ternary $values.firstToken.key "token" | quote }}, path: token }
{{- end }}
