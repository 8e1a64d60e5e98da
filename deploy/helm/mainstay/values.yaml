# All objects are named after the release: `helm install mainstay …` gives the Service mainstay and the pods mainstay-0, …
# As a dependency of another chart, give them a name of their own. Never change it afterwards: the volumes are found by it.
fullnameOverride: ""
# For the `condition` of such a dependency.
enabled: true

image:
  # The registry path to which you pushed the image.
  repository: mainstay
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:…; it counts instead of the tag.
  digest: ""
  # Names of Secrets.
  pullSecrets: []

# The number of nodes. Before you lower it, run `mainstay cluster remove` for the nodes that go.
replicas: 3

# A node sizes itself for its memory limit, or for its request if it has no limit. Kubernetes evicts pods above their
# request first, so keep a limit equal to the request.
resources:
  requests: { cpu: 500m, memory: 1Gi }

# Each node's volume. Kubernetes refuses to change these two after the installation.
storage:
  size: 20Gi
  # Default: the cluster's default StorageClass. Choose one with low fsync latency.
  className: ""

# A pod stays Pending rather than share a machine with another node. With false, one machine may hold a quorum.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# An existing ServiceAccount, such as one with an IAM role for the archive's bucket.
serviceAccountName: ""

# Listens on IPv6 as well as IPv4. Needed where pods have IPv6 addresses.
ipv6: false
clusterDomain: cluster.local
# Further names or IPv4 addresses under which clients and browsers reach the cluster, such as that of a load balancer.
hosts: []
service:
  type: ClusterIP
  annotations: {}
# Port 7243, for the HTTP API and for Nexus between clusters.
http:
  enabled: false

# Namespaces to create, and what to add to them. Nothing that exists is changed or deleted. For example:
#   - name: billing
#     retention: 30d
#     data: { team: payments }
#     searchAttributes: { Customer: Keyword }
namespaces: []

# TOML that is merged into mainstay.toml. `mainstay config example` prints all settings.
settings: ""
# Additions to the nodes' pods, in Kubernetes' own formats.
env: []
volumes: []
volumeMounts: []

# Without cert-manager, the nodes mount the Secret RELEASE-certificates that deploy/kubernetes/certificates.sh creates.
certManager:
  enabled: false
  # The issuer of the certificate that clients see: {name, kind, group}. Default: a CA that the chart creates.
  # The certificate for mTLS between nodes always has a CA of its own.
  issuerRef: {}
  duration: 2160h

# Both need the Prometheus Operator.
serviceMonitor:
  enabled: false
  # Labels by which your Prometheus selects ServiceMonitors and PrometheusRules.
  labels: {}
  interval: 15s
  # A Secret whose entry api-key has the role cluster:read. Default: RELEASE-metrics.
  secretName: ""
alerts:
  enabled: false

# What continuous backup needs on each node. Then start it once with `mainstay backup start`.
archive:
  # A Secret of environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # A Secret with the entry backup.key, for --key-file /archive/backup.key.
  keySecret: ""

# A standby of another cluster, in place of the nodes and on the first one's volume. It uses the Secrets of `archive`.
standby:
  # The primary's archive, such as s3://dr/prod.
  archive: ""
  # The cluster id, if several clusters write there.
  cluster: ""
  # planned, accept-loss or without-archive: replaces the standby by a Job that promotes it. When that has completed,
  # empty `archive` and `promote`, and the nodes start.
  promote: ""

# Nightly backups to a volume of their own, which `helm uninstall` keeps.
backup:
  enabled: false
  schedule: "30 2 * * *"
  keep: 14
  # A Secret with api-key (cluster:admin), backup.key and, without cert-manager, ca.crt. Default: RELEASE-backup.
  secretName: ""
  storage:
    size: 50Gi
    className: ""
