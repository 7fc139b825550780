# docs/reference/upkeep.md has the steps for backups to a bucket, the dashboard and larger volumes.

# Image that you have built from deploy/Containerfile. Required.
image: ""
imagePullSecrets: []

# Existing Secret, whose key cluster.secret has the output of `conclave secret`.
secretName: conclave

# Number of members. Raising it restarts no pod. Before lowering it, run `conclave members remove` for the last pods.
replicas: 3

# Further arguments of `conclave serve`, such as [--backup-interval, 30m].
args: []

# Runs the pods without `conclave serve`, for `conclave serve restore` and `conclave serve reset`. Delete all pods after changing it.
idle: false

# The chart refuses an upgrade that would take the majority away, and names a number. Set it here to force that one upgrade.
force: 0

# Each pod has both volumes. An empty class means the default one. Kubernetes refuses a later change: see the steps for larger volumes.
volumes:
  data: { size: 8Gi, storageClass: "" }
  backups: { size: 32Gi, storageClass: "" }

# There is no limit on CPU, because a throttled leader misses its heartbeats.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 4Gi }

# Never puts two members on one node, so it needs a node for each. Without it, a drain can leave a majority on one node.
strictSpread: false

# Placement of the members, as in the spec of a pod.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Replaces the even spread over nodes and zones. A constraint without a labelSelector gets that of the members.
topologySpreadConstraints: []

# Labels of all objects and pods, but not of volume claims. They cannot replace app.kubernetes.io/name or app.kubernetes.io/instance.
labels: {}
# Annotations of all objects but pods.
annotations: {}
# Labels and annotations of the members' pods.
podLabels: {}
podAnnotations: {}

# Further variables, volumes and mounts of the members, as in the spec of a pod. Idle pods have them too.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Numbers of the user and group of all pods, or `auto` where the platform assigns them. They own the data, so choose them at the install.
user: 1000
# Default: the same as `user`.
group: ""
# Existing ServiceAccount of the members, such as one that your cloud lets write to a bucket.
serviceAccountName: ""

# Service RELEASE-client, which leads only to ready members, for clients that take one address.
clientService:
  enabled: false
  # The certificate has only the names inside Kubernetes. From outside, verify it for the server name RELEASE-client.
  type: ClusterIP
  annotations: {}

# Lets the Prometheus operator scrape the members and the dashboard.
podMonitor:
  enabled: false
  interval: 30s
  # Labels by which your Prometheus selects monitors.
  labels: {}

# Gives the Prometheus operator the rules of alerts.yaml, limited to this release. Needs podMonitor.
prometheusRule:
  enabled: false
  # Labels by which your Prometheus selects rules.
  labels: {}

# Dashboard with personal logins, behind the Service RELEASE-dashboard at port 2390. It has no TLS: put an ingress with TLS in front.
dashboard:
  enabled: false
  # Existing Secret. Its key `url` has a URL from `conclave access add`, and `token` a random text for podMonitor. Default: RELEASE-dashboard.
  secretName: ""
  # Names under which browsers reach it. `kubectl port-forward` needs none.
  hosts: []
  # Further arguments of `conclave ui`, such as [--name, production].
  args: []
  # Default: requests of 100m CPU and 256Mi, and a limit of 1Gi.
  resources: {}
  # The dashboard does not inherit these from the members.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  serviceAccountName: ""
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
