{{/* What `services` amounts to: the `ports` for clients by name, and the nodes' `settings`. */}}
{{- define "flotilla.listeners" -}}
{{- $defaults := dict }}
{{- range (include "flotilla.baseContainer" . | fromYaml).ports }}
  {{- $service := trimSuffix "-udp" .name }}
  {{- $_ := set $defaults $service (append (get $defaults $service | default list) .) }}
{{- end }}
{{- $defaults = omit $defaults "http" "peer" }}
{{- $ports := dict "http" (dict "number" 7101 "protocol" "TCP") }}
{{- $settings := dict }}
{{- $public := list }}
{{- range $name, $service := .Values.services }}
  {{- if not (hasKey $defaults $name) }}
    {{- fail (printf "services.%s is no service with a port; those are: %s" $name (keys $defaults | sortAlpha | join ", ")) }}
  {{- end }}
  {{- if .enabled }}
    {{- if .public }}
      {{- $public = append $public $name }}
    {{- else if has $name (list "balancer" "dns" "members" "syslog" "web") }}
      {{- fail (printf "callers of %s send no token, so it needs services.%s.public=true" $name $name) }}
    {{- end }}
    {{- $number := .port | default (get $defaults $name | first).containerPort }}
    {{- range get $defaults $name }}
      {{- $_ := set $ports .name (dict "number" $number "protocol" (.protocol | default "TCP")) }}
    {{- end }}
    {{- $addresses := list (list (printf "0.0.0.0:%v" $number) .mode | join "/") }}
    {{- range $listener, $_ := .listeners }}
      {{- $_ := set $ports (print $name "-" $listener) (dict "number" .port "protocol" "TCP") }}
      {{- $addresses = append $addresses (list (printf "%s=0.0.0.0:%v" $listener .port) .mode | join "/") }}
    {{- end }}
    {{- $_ := set $settings (printf "services.%s.enabled" $name) true }}
    {{- $_ := set $settings (printf "services.%s.listen" $name) (join "," $addresses) }}
    {{- if and (dig "clientAuthorities" $name "existingSecret" "" $.Values.tls) (not .public) }}
      {{- $file := printf "/etc/flotilla/%s-client-authority.pem" $name }}
      {{- $_ := set $settings (printf "services.%s.client_authority" $name) $file }}
    {{- end }}
    {{- if eq $name "kafka" }}
      {{- $host := printf (include "flotilla.nodeHostFormat" $) "$(FLOTILLA_NODE)" }}
      {{- $_ := set $settings "services.kafka.advertise" (printf "%s:%v" $host $number) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $public }}{{ $_ := set $settings "access.public" (join "," .) }}{{ end }}
{{- range $name, $_ := .Values.externalService.ports }}
  {{- if not (hasKey $ports $name) }}
    {{- fail (printf "externalService.ports.%s is no open port; those are: %s" $name (keys $ports | sortAlpha | join ", ")) }}
  {{- end }}
{{- end }}
{{- dict "ports" $ports "settings" $settings | toYaml }}
{{- end }}
