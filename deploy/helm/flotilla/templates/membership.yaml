{{- /*
How each node finds its cluster. Only a node with an empty volume needs that, so a change restarts no pod.
The founders are always nodes 1 to 3. Once the cluster is known to exist, they join like the others.
*/}}
{{- $name := include "flotilla.name" . }}
{{- $hostFormat := include "flotilla.nodeHostFormat" . }}
{{- $mayFound := eq (include "flotilla.mayFound" .) "true" }}
{{- $nodes := untilStep 1 (add1 .Values.replicas | int) 1 }}
{{- $founders := list }}
{{- range slice $nodes 0 3 }}
  {{- $host := printf $hostFormat . }}
  {{- $founders = append $founders (printf "%d=%s:7201/%s:7101" . $host $host) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
{{ include "flotilla.metadata" (list . "-membership") }}
data:
  bootstrap: {{ quote $mayFound }}
  revision: {{ quote .Release.Revision }}
  {{- range $nodes }}
  node-{{ . }}.toml: |
    cluster = "{{ $name }}"
    peer_listen = "0.0.0.0:7201"
    http_listen = "0.0.0.0:7101"
    {{- if and $mayFound (le . 3) }}
    members = "{{ join "," $founders }}"
    {{- else }}
    peer_advertise = "{{ printf $hostFormat . }}:7201"
    http_advertise = "{{ printf $hostFormat . }}:7101"
    join = [
      {{- range without $nodes . }}
      "{{ printf $hostFormat . }}:7201",
      {{- end }}
    ]
    {{- end }}
  {{- end }}
