# The client endpoint: any ready node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 7101, targetPort: http }
    - { name: s3, port: 9000, targetPort: s3 }
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: etcd, port: 2379, targetPort: etcd }
    - { name: zookeeper, port: 2181, targetPort: zookeeper }
    - { name: redis, port: 6379, targetPort: redis }
    - { name: consul, port: 8500, targetPort: consul }
    - { name: pubsub, port: 7304, targetPort: pubsub }
    - { name: chat, port: 7305, targetPort: chat }
    - { name: balancer, port: 8080, targetPort: balancer }
    - { name: web, port: 8081, targetPort: web }
    - { name: dns, port: 8600, targetPort: dns }
    - { name: dns-udp, port: 8600, targetPort: dns-udp, protocol: UDP }
    - { name: syslog, port: 5514, targetPort: syslog }
    - { name: syslog-udp, port: 5514, targetPort: syslog-udp, protocol: UDP }
    - { name: graphite, port: 2003, targetPort: graphite }
    - { name: graphite-udp, port: 2003, targetPort: graphite-udp, protocol: UDP }
    - { name: statsd, port: 8125, targetPort: statsd }
    - { name: statsd-udp, port: 8125, targetPort: statsd-udp, protocol: UDP }
    - { name: members-udp, port: 7400, targetPort: members-udp, protocol: UDP }
---
# The nodes' own names, flotilla-1.flotilla-nodes and so on.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-nodes
  labels: { app.kubernetes.io/name: flotilla }
spec:
  clusterIP: None
  # Nodes must resolve each other before they are ready, because readiness needs a quorum.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 7101, targetPort: http }
    - { name: peer, port: 7201, targetPort: peer }
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: etcd, port: 2379, targetPort: etcd }
    - { name: zookeeper, port: 2181, targetPort: zookeeper }
