# A second barrier beside TLS and tokens, where the cluster's network enforces such policies: clients come from
# this namespace alone, and only nodes speak to nodes.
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
