{{- /*
Stops a change that would take away the pod of a member. A rollback runs the hook as its revision rendered it, so every revision
has one. Other upgrades skip it, because they must work while the cluster is down.
*/}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "flotilla.name" .) | dig "spec" "replicas" 0 }}
{{- $nextClaim := printf "data-%s-%d" (include "flotilla.name" .) (add1 .Values.replicas) }}
{{- if and (not $current) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $nextClaim) }}
  {{- fail (printf "the volume %s would get no pod: raise replicas, or delete it if its node has left the cluster" $nextClaim) }}
{{- end -}}
apiVersion: batch/v1
kind: Job
{{ include "flotilla.metadata" (list . "-shrink-check") }}
  annotations:
    helm.sh/hook: pre-rollback{{ if lt (int .Values.replicas) (int $current) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      {{- include "flotilla.podFields" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "flotilla.containerFields" . | nindent 10 }}
          command: [sh, -ec]
          args:
            - |
              last=$(flotilla node list | sed -n 's/^n\([0-9][0-9]*\) .*/\1/p' | sort -n | tail -n 1)
              if [ -z "$last" ]; then
                echo "cannot list the cluster's nodes; if no member loses its pod, pass --no-hooks"
                exit 1
              elif [ "$last" -gt {{ .Values.replicas }} ]; then
                echo "n$last is still a member: run 'flotilla node drain n$last --wait' and 'flotilla node delete n$last' first"
                exit 1
              fi
          env:
            - { name: FLOTILLA_NODES, value: "{{ include "flotilla.serviceHost" . }}:7101" }
            {{- include "flotilla.clientVariables" . | nindent 12 }}
          resources:
            limits: { cpu: 500m, memory: 128Mi }
          volumeMounts:
            - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
      volumes:
        {{- include "flotilla.credentialsVolume" (dict "root" .) | nindent 8 }}
