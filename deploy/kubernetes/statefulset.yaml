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
          image: flotilla:0.1.6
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
            # For `kubectl exec`: commands in the pod act as the first admin.
            - { name: FLOTILLA_NODES, value: "127.0.0.1:7101,flotilla:7101" }
            - { name: FLOTILLA_CA_FILE, value: /etc/flotilla/authority.pem }
            - { name: FLOTILLA_TOKEN_FILE, value: /etc/flotilla/first-token }
            # Uncomment the services that you use.
            # - { name: FLOTILLA_SERVICES_S3_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_S3_LISTEN, value: "0.0.0.0:9000" }
            # - { name: FLOTILLA_SERVICES_KAFKA_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_KAFKA_LISTEN, value: "0.0.0.0:9092" }
            # - { name: FLOTILLA_SERVICES_KAFKA_ADVERTISE, value: "flotilla-$(FLOTILLA_NODE).flotilla-nodes:9092" }
            # - { name: FLOTILLA_SERVICES_ETCD_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_ETCD_LISTEN, value: "0.0.0.0:2379" }
            # - { name: FLOTILLA_SERVICES_ZOOKEEPER_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_ZOOKEEPER_LISTEN, value: "0.0.0.0:2181" }
            # - { name: FLOTILLA_SERVICES_REDIS_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_REDIS_LISTEN, value: "0.0.0.0:6379" }
            # - { name: FLOTILLA_SERVICES_CONSUL_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_CONSUL_LISTEN, value: "0.0.0.0:8500" }
            # - { name: FLOTILLA_SERVICES_PUBSUB_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_PUBSUB_LISTEN, value: "0.0.0.0:7304" }
            # - { name: FLOTILLA_SERVICES_CHAT_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_CHAT_LISTEN, value: "0.0.0.0:7305" }
            # - { name: FLOTILLA_SERVICES_BALANCER_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_BALANCER_LISTEN, value: "0.0.0.0:8080" }
            # - { name: FLOTILLA_SERVICES_WEB_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_WEB_LISTEN, value: "0.0.0.0:8081" }
            # - { name: FLOTILLA_SERVICES_DNS_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_DNS_LISTEN, value: "0.0.0.0:8600" }
            # - { name: FLOTILLA_SERVICES_SYSLOG_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_SYSLOG_LISTEN, value: "0.0.0.0:5514" }
            # - { name: FLOTILLA_SERVICES_GRAPHITE_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_GRAPHITE_LISTEN, value: "0.0.0.0:2003" }
            # - { name: FLOTILLA_SERVICES_STATSD_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_STATSD_LISTEN, value: "0.0.0.0:8125" }
            # - { name: FLOTILLA_SERVICES_MEMBERS_ENABLED, value: "true" }
            # - { name: FLOTILLA_SERVICES_MEMBERS_LISTEN, value: "0.0.0.0:7400" }
          ports:
            - { name: http, containerPort: 7101 }
            - { name: peer, containerPort: 7201 }
            - { name: s3, containerPort: 9000 }
            - { name: kafka, containerPort: 9092 }
            - { name: etcd, containerPort: 2379 }
            - { name: zookeeper, containerPort: 2181 }
            - { name: redis, containerPort: 6379 }
            - { name: consul, containerPort: 8500 }
            - { name: pubsub, containerPort: 7304 }
            - { name: chat, containerPort: 7305 }
            - { name: balancer, containerPort: 8080 }
            - { name: web, containerPort: 8081 }
            - { name: dns, containerPort: 8600 }
            - { name: dns-udp, containerPort: 8600, protocol: UDP }
            - { name: syslog, containerPort: 5514 }
            - { name: syslog-udp, containerPort: 5514, protocol: UDP }
            - { name: graphite, containerPort: 2003 }
            - { name: graphite-udp, containerPort: 2003, protocol: UDP }
            - { name: statsd, containerPort: 8125 }
            - { name: statsd-udp, containerPort: 8125, protocol: UDP }
            - { name: members-udp, containerPort: 7400, protocol: UDP }
          # A node opens its port after it has replayed its log. The liveness probe begins once this one has passed, for which
          # it has 30 minutes.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          readinessProbe:
            # The header keeps the pods in the Service while a restore loads the cluster through it. Clients get 503 meanwhile.
            httpGet: { path: /readyz, port: http, scheme: HTTPS, httpHeaders: [{ name: sec-flotilla-restore, value: "1" }] }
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
            # Near this limit the node moves values to disk, and rejects new data once its keys no longer fit.
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: credentials, mountPath: /etc/flotilla, readOnly: true }
      volumes:
        # docs/operate/deploy.md shows how to create it. The mode is 0440: only fsGroup may read it.
        - { name: credentials, secret: { secretName: flotilla, defaultMode: 288 } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
