# A second barrier besides TLS and tokens, if the network enforces policies: clients connect only from
# this namespace, and only nodes reach the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
      ports:
        - { port: http }
        - { port: s3 }
        - { port: kafka }
        - { port: etcd }
        - { port: zookeeper }
        - { port: redis }
        - { port: consul }
        - { port: pubsub }
        - { port: chat }
        - { port: balancer }
        - { port: web }
        - { port: dns }
        - { port: dns-udp, protocol: UDP }
        - { port: syslog }
        - { port: syslog-udp, protocol: UDP }
        - { port: graphite }
        - { port: graphite-udp, protocol: UDP }
        - { port: statsd }
        - { port: statsd-udp, protocol: UDP }
        - { port: members-udp, protocol: UDP }
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
      ports:
        - { port: peer }
