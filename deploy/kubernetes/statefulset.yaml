# Three nodes, each with a disk of its own. Needs Kubernetes 1.31, where pods can be numbered from 1.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  replicas: 3
  # Pod flotilla-1 is node 1.
  ordinals: { start: 1 }
  serviceName: flotilla-nodes
  # Start in parallel: no pod is ready until a majority has started. Updates still roll one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  template:
    metadata:
      labels: { app.kubernetes.io/name: flotilla }
      # For Prometheus pod discovery. Prometheus needs a token, and network-policy.yaml admits it only from this namespace.
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/scheme: https
        prometheus.io/port: "7101"
        prometheus.io/path: /metrics
    spec:
      # The node reads FLOTILLA_ variables as settings, and service link variables would have the same prefix.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A node takes at most 17 s to transfer leadership, finish requests and exit.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Spread over different machines, if there are enough.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
      containers:
        - name: flotilla
          # The image from deploy/Dockerfile; use its name in your registry.
          image: flotilla:0.1.4
          env:
            - name: FLOTILLA_NODE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: FLOTILLA_MEMBERS
              value: >-
                1=flotilla-1.flotilla-nodes:7201/flotilla-1.flotilla-nodes:7101,
                2=flotilla-2.flotilla-nodes:7201/flotilla-2.flotilla-nodes:7101,
                3=flotilla-3.flotilla-nodes:7201/flotilla-3.flotilla-nodes:7101
            - { name: FLOTILLA_PEER_LISTEN, value: "0.0.0.0:7201" }
            - { name: FLOTILLA_HTTP_LISTEN, value: "0.0.0.0:7101" }
            - { name: FLOTILLA_TLS_MODE, value: required }
            - { name: FLOTILLA_TLS_AUTHORITY, value: /etc/flotilla/authority.pem }
            - { name: FLOTILLA_TLS_CERTIFICATE, value: /etc/flotilla/node.pem }
            - { name: FLOTILLA_TLS_KEY, value: /etc/flotilla/node-key.pem }
            - { name: FLOTILLA_ACCESS_TOKENS, value: required }
            - { name: FLOTILLA_ACCESS_FIRST_TOKEN_FILE, value: /etc/flotilla/first-token }
          ports:
            - { name: http, containerPort: 7101 }
            - { name: peer, containerPort: 7201 }
          # A node opens its port after it has replayed its log. The liveness probe begins once this one has passed, for which
          # it has 30 minutes.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
          # Checks only that the process responds, so Kubernetes does not restart a node that waits for its peers.
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            # The node holds its data in memory, and rejects new data near this limit.
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
      volumes:
        # docs/reference/deployment.md shows how to create it.
        - { name: credentials, secret: { secretName: flotilla } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
