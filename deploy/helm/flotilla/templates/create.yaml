{{- /*
Founds the cluster, once. The Job is no hook, because `helm install --wait` runs those only when the nodes are ready.
A rollback to the first revision brings the Job back. So it obeys a ConfigMap that is a hook, which rollbacks leave alone.
*/}}
{{- $name := include "flotilla.name" . }}
{{- $mayFound := include "flotilla.mayFound" . -}}
apiVersion: v1
kind: ConfigMap
{{ include "flotilla.metadata" (list . "-create") }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  allowed: {{ quote $mayFound }}
{{- if eq $mayFound "true" }}
---
apiVersion: batch/v1
kind: Job
{{ include "flotilla.metadata" (list . (printf "-create-%d" .Release.Revision)) }}
spec:
  template:
    spec:
      {{- include "flotilla.podFields" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: create
          {{- include "flotilla.containerFields" . | nindent 10 }}
          command: [sh, -ec]
          args:
            - |
              read -r allowed </etc/create/allowed || true
              [ "$allowed" = false ] || exec flotilla cluster create --recovery-key /etc/recovery/recovery-key --timeout 30m
          env:
            - { name: FLOTILLA_NODES, value: "{{ printf (include "flotilla.nodeHostFormat" .) 1 }}:7101" }
            {{- include "flotilla.clientVariables" . | nindent 12 }}
          resources:
            limits: { cpu: 500m, memory: 128Mi }
          volumeMounts:
            - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
            - { name: create, mountPath: /etc/create, readOnly: true }
            - { name: recovery, mountPath: /etc/recovery, readOnly: true }
      volumes:
        {{- include "flotilla.credentialsVolume" (dict "root" .) | nindent 8 }}
        - { name: create, configMap: { name: {{ $name }}-create } }
        - name: recovery
          projected:
            defaultMode: 288
            sources:
              - secret:
                  name: {{ .Values.recoveryKeySecret | default (print $name "-recovery-key") | quote }}
                  items: [{ key: recovery-key, path: recovery-key }]
{{- end }}
