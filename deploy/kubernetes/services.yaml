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
