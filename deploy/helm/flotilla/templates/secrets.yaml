{{- /* Generated once, and then read back. Like the volumes, whose data needs them, they outlive the release. */}}
{{- $name := include "flotilla.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $isDeployed := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $missing := "the secret %s-%s lacks %s, and the nodes would not accept a new one: restore it, or set %s.existingSecret" }}

{{- if not .Values.firstToken.existingSecret }}
{{- $key := .Values.firstToken.key }}
{{- $token := lookup "v1" "Secret" $namespace (print $name "-token") | dig "data" $key "" }}
{{- if and $isDeployed (not $token) }}{{ fail (printf $missing $name "token" $key "firstToken") }}{{ end }}
---
apiVersion: v1
kind: Secret
{{ include "flotilla.metadata" (list . "-token") }}
  annotations: { helm.sh/resource-policy: keep }
data:
  {{ quote $key }}: {{ $token | default (randBytes 32 | sha256sum | print "fl_first_" | b64enc) }}
{{- end }}

{{- $recoveryKey := lookup "v1" "Secret" $namespace (print $name "-recovery-key") | dig "data" "recovery-key" "" }}
{{- if and (not .Values.recoveryKeySecret) (or $recoveryKey (eq (include "flotilla.mayFound" .) "true")) }}
---
apiVersion: v1
kind: Secret
{{ include "flotilla.metadata" (list . "-recovery-key") }}
  annotations: { helm.sh/resource-policy: keep }
# A tool that cannot read it back fails, and does not replace the key that the backups need.
immutable: true
data:
  recovery-key: {{ $recoveryKey | default (randBytes 32 | b64enc) }}
{{- end }}

{{- if not .Values.tls.existingSecret }}
{{- $days := 3650 }}
{{- $authority := (lookup "v1" "Secret" $namespace (print $name "-authority")).data }}
{{- if $authority }}
  {{- $authority = buildCustomCert (get $authority "tls.crt") (get $authority "tls.key") }}
{{- else if $isDeployed }}
  {{- fail (printf $missing $name "authority" "tls.crt" "tls") }}
{{- else }}
  {{- $authority = genCA (print $name " authority") $days }}
{{- end }}
{{- /* The wildcard covers nodes that are added later, and localhost is for `kubectl port-forward`. */}}
{{- $hosts := list (print "*." (include "flotilla.nodeDomain" .)) (include "flotilla.serviceHost" .) "localhost" }}
{{- $hosts = concat $hosts (list $name (print $name "." $namespace) (print $name "." $namespace ".svc")) .Values.tls.extraNames }}
{{- $keys := .Values.tls.keys }}
{{- $checksum := list $hosts $keys $authority.Cert | toJson | sha256sum }}
{{- $previous := lookup "v1" "Secret" $namespace (print $name "-tls") }}
---
# No pod mounts the authority's key.
apiVersion: v1
kind: Secret
{{ include "flotilla.metadata" (list . "-authority") }}
  annotations: { helm.sh/resource-policy: keep }
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
---
apiVersion: v1
kind: Secret
{{ include "flotilla.metadata" (list . "-tls") }}
  annotations: { helm.sh/resource-policy: keep, checksum/request: {{ quote $checksum }} }
data:
  {{- if eq $checksum (dig "metadata" "annotations" "checksum/request" "" $previous) }}
  {{- toYaml $previous.data | nindent 2 }}
  {{- else }}
  {{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts $days $authority }}
  {{ quote $keys.authority }}: {{ b64enc $authority.Cert }}
  {{ quote $keys.certificate }}: {{ b64enc $certificate.Cert }}
  {{ quote $keys.key }}: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
