# See docs/guides/kubernetes.md. The chart warns about values that it does not know.

# Image that you have built from deploy/Containerfile. Required.
image: ""
imagePullSecrets: []

# Existing Secret whose cluster.secret key holds the output of `conclave secret`.
secretName: conclave

# Number of members. Raising it restarts no pod. Before lowering it, run `conclave members remove` for the last pods.
replicas: 3

# Extra arguments for `conclave serve`, such as [--backup-interval, 30m].
args: []

# Runs the pods without the server, so that you can restore or reset them. Delete all pods after changing it.
idle: false

# The chart refuses an upgrade that would lose the quorum. To force that one upgrade, set this to the number in the error.
force: 0

# Each pod has both volumes. An empty storageClass means the default class. To resize them later, see "Larger volumes" in the guide.
volumes:
  data: { size: 8Gi, storageClass: "" }
  backups: { size: 32Gi, storageClass: "" }

# There is no limit on CPU, because a throttled leader misses its heartbeats.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 4Gi }

# Never puts two members on one node, so it needs a node for each. Without it, a drain can leave a majority on one node.
strictSpread: false

# Scheduling of the members, as in a pod spec.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Replaces the even spread over nodes and zones. A constraint without a labelSelector selects the members.
topologySpreadConstraints: []

# Labels of all objects and pods, but not of volume claims. They cannot replace app.kubernetes.io/name or app.kubernetes.io/instance.
labels: {}
# Annotations of all objects but pods.
annotations: {}
# Labels and annotations of the members' pods.
podLabels: {}
podAnnotations: {}

# Extra environment variables, volumes and mounts for the members, as in a pod spec. Idle pods have them too.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# UID and GID for all pods, or `auto` if the platform assigns them. They own the data, so do not change them later.
user: 1000
# Default: the same as `user`.
group: ""
# Existing ServiceAccount for the members, for example one with write access to your backup bucket.
serviceAccountName: ""

# Service RELEASE-client, which routes to ready members, for clients that accept only one address.
clientService:
  enabled: false
  # The certificate covers only in-cluster names. External clients must set the TLS server name to RELEASE-client.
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
  # Existing Secret with the keys `url` (from `conclave access add`) and `token` (a random string, for podMonitor). Default: RELEASE-dashboard.
  secretName: ""
  # Host names that browsers use to reach it. `kubectl port-forward` needs none.
  hosts: []
  # Extra arguments for `conclave ui`, such as [--name, production].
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
