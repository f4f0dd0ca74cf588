{{- $name := include "flotilla.name" . }}
{{- $basePod := include "flotilla.basePod" . | fromYaml }}
{{- $listeners := include "flotilla.listeners" . | fromYaml }}
{{- range list "node" "data" "cluster" "members" "join" "peer_listen" "http_listen" "peer_advertise" }}
  {{- if hasKey $.Values.settings . }}{{ fail (printf "remove settings.%s: the chart sets it" .) }}{{ end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "flotilla.metadata" (list . "") }}
spec:
  replicas: {{ .Values.replicas }}
  ordinals: { start: 1 }
  serviceName: {{ $name }}-nodes
  # No pod is ready until the founders have started. Updates still roll one pod at a time.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{ include "flotilla.labels" . }}
  # Nothing in here may depend on `replicas`, or growth would restart the pods.
  template:
    metadata:
      labels: {{ include "flotilla.labels" . }}
      annotations: {{ mergeOverwrite $basePod.metadata.annotations .Values.podAnnotations | toJson }}
    spec:
      {{- include "flotilla.podFields" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $basePod.spec.topologySpreadConstraints }}
        - {{ set . "labelSelector" (dict "matchLabels" (include "flotilla.labels" $ | fromYaml)) | toJson }}
        {{- end }}
      containers:
        - name: flotilla
          {{- include "flotilla.containerFields" . | nindent 10 }}
          # Flags, because a node refuses a mistyped flag but only warns of a mistyped variable.
          args:
            - server
            - --config=/etc/membership/node-$(FLOTILLA_NODE).toml
            {{- range $field, $value := mergeOverwrite $listeners.settings .Values.settings }}
            - {{ printf "--set=%s=%s" $field (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
          env:
            - name: FLOTILLA_NODE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            {{- range (first $basePod.spec.containers).env }}
            {{- if regexMatch "^FLOTILLA_(TLS_|ACCESS_TOKENS)" .name }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            # The authority may sign certificates for others too, which must not count as nodes.
            - { name: FLOTILLA_TLS_PEER_ALLOWED_HOSTNAMES, value: "*.{{ include "flotilla.nodeDomain" . }}" }
            - { name: FLOTILLA_ACCESS_FIRST_TOKEN_FILE, value: /etc/flotilla/token }
            # For `kubectl exec`: commands in the pod act as the first admin.
            - name: FLOTILLA_NODES
              value: {{ printf (include "flotilla.nodeHostFormat" .) "$(FLOTILLA_NODE)" }}:7101,{{ include "flotilla.serviceHost" . }}:7101
            {{- include "flotilla.clientVariables" . | nindent 12 }}
          ports:
            - { name: peer, containerPort: 7201 }
            {{- range $port, $_ := $listeners.ports }}
            - { name: {{ $port }}, containerPort: {{ .number }}, protocol: {{ .protocol }} }
            {{- end }}
          {{- range list "startupProbe" "readinessProbe" "livenessProbe" }}
          {{ . }}: {{ mergeOverwrite (get (first $basePod.spec.containers) .) (get $.Values .) | toJson }}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
            - { name: membership, mountPath: /etc/membership, readOnly: true }
      volumes:
        - { name: membership, configMap: { name: {{ $name }}-membership } }
        {{- include "flotilla.credentialsVolume" (dict "root" . "isNode" true) | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.persistence.size }} }
