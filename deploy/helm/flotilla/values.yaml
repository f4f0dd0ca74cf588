# docs/operate/helm.md explains growth, secrets and backups.

# The number of nodes, at least 3. Before you lower it, drain and delete the last nodes.
replicas: 3
# Whether a Job founds a cluster of nodes 1 to 3 if their volumes are empty. `auto` does that once, at the installation.
bootstrap: auto
# Part of the nodes' addresses, so set it before the installation.
clusterDomain: cluster.local

image:
  # The image from deploy/Dockerfile, by its name in your registry.
  repository: flotilla
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

tls:
  # A secret with the nodes' certificate. Without one, the chart generates an authority and a certificate.
  existingSecret: ""
  # That secret's keys; these are cert-manager's.
  keys: { authority: ca.crt, certificate: tls.crt, key: tls.key }
  # More DNS names for the generated certificate.
  extraNames: []
  # Secrets with the CAs that sign the certificates of clients. Use two CAs: a certificate from etcd's may reach all its keys.
  clientAuthorities:
    etcd: { existingSecret: "", key: ca.crt }
    zookeeper: { existingSecret: "", key: ca.crt }
firstToken:
  # A secret with the output of `flotilla token first`. Without one, the chart generates a token.
  existingSecret: ""
  key: first-token
# A secret whose key `recovery-key` has 32 random bytes in Base64. Without one, the chart generates a recovery key.
recoveryKeySecret: ""

# Services with a port of their own. Each takes `enabled`, `port`, a TLS `mode`, more `listeners`, and `public` to admit callers
# without a token:
#   redis: { enabled: true }
#   balancer: { enabled: true, public: true, mode: redirect, listeners: { https: { port: 8443 } } }
services: {}
# Other settings of the nodes, such as `services.logs.retention_days: 30`.
settings: {}

# A second Service, for callers outside Kubernetes. The network policy admits everybody to its ports.
externalService:
  # By name, such as { balancer: 80, balancer-https: 443 }. Without ports there is no such Service.
  ports: {}
  type: LoadBalancer
  annotations: {}
networkPolicy:
  enabled: true
  # Clients besides the pods of this namespace, as in a NetworkPolicy's `from`.
  extraClients: []
disruptionBudget:
  enabled: true

resources:
  # Kubernetes requests as much memory as the limit.
  requests: { cpu: 500m }
  # Near this limit a node moves values to disk, and rejects new data once its keys no longer fit.
  limits: { memory: 1Gi }
# Kubernetes refuses to change these after the installation; resize the claims themselves.
persistence:
  size: 10Gi
  storageClass: ""

# Fields that override those of the probes in base.yaml.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

backup:
  enabled: false
  # In UTC.
  schedule: "0 3 * * *"
  keep: 7
  # Either s3://BUCKET/PATH, or the name of a PersistentVolumeClaim.
  s3Url: ""
  existingClaim: ""
  # A secret with variables: AWS_… for the store, and FLOTILLA_BACKUP_PASSPHRASE to encrypt.
  environmentSecret: ""
  # A secret whose key `token` has a token of the role `backup`. By default, backups use the first token.
  tokenSecret: ""
  # A backup that hangs would hold up all later ones.
  activeDeadlineSeconds: 43200
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 1Gi }

# A pod records them to the subfolder `points` of the backups' destination, with the secrets and resources of `backup`.
restorePoints:
  enabled: false
  every: 1m
  # A retention rule, as for `flotilla restore-point record --keep --yes`; empty for the folder's last rule.
  keep: ""
