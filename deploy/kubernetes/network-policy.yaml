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
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
      ports:
        - { port: peer }
