# docs/guides/kubernetes.md has examples.

# NAME, with which the names of all objects begin, is RELEASE. In a dependency, it is RELEASE-streamit or RELEASE-ALIAS.
# These two make it RELEASE-nameOverride or fullnameOverride. Set them only before you install.
nameOverride: ""
fullnameOverride: ""

# The image that you have built and pushed to your registry. global.imageRegistry applies if it names no registry, and
# global.imagePullSecrets if the list here is empty.
image: streamit:latest
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The pods NAME-0, NAME-1, ... are the nodes 1, 2, ... Remove nodes from the cluster before you lower this.
replicas: 3
# A rollout waits this long after each pod, so that a bad version can fail before the next pod stops.
minReadySeconds: 30
clusterDomain: cluster.local
# For `streamit cluster recover`: a new pod starts its node only when the file /mnt/manual/start exists.
manualStart: false

# Any option or plugin instance of docs/reference/CONFIGURATION.md. It overrides what the chart sets, except for the
# node ID and the ports. Secret options of plugins, here and in httpForwarder, go into the Secret NAME-options.
config:
  node: {}
  broker: {}
  plugins: {}
  topics: []

# The volume of each pod. Kubernetes does not let an upgrade change these two.
storage:
  size: 20Gi
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

tls:
  # A Secret with tls.crt, tls.key and ca.crt, for all ports of all pods. Empty: no TLS.
  secretName: ""
  # "accept" also allows plain connections, while you introduce TLS.
  mode: require
  # The common name of the certificate, or else its first DNS name. Default: *.NAME.NAMESPACE.svc.cluster.local
  certificateName: ""

auth:
  # A Secret whose keys are user names, and whose values are passwords. It needs TLS. Empty: no authentication.
  secretName: ""
  superuser: admin
  # Each user with its list of rules: shop: [ { allow: [ read, write ], topics: [ "orders*" ], groups: [ shop ] } ]
  users: {}

# Spread the pods over zones, and use the zone as broker.rack. This creates a ClusterRole that can read Node objects.
zones:
  enabled: false
  label: topology.kubernetes.io/zone

# A Service for each pod, for Kafka clients outside of Kubernetes. {n} is replaced by the number of the pod.
external:
  enabled: false
  # Offer the cluster without a login. Everybody who reaches the port can then read and delete all data.
  allowAnonymous: false
  # NodePort uses the port firstNodePort + {n}, LoadBalancer the port 9094.
  type: NodePort
  firstNodePort: 31090
  # The name that clients connect to, such as "kafka-{n}.example.com". Default for NodePort: the machine's address.
  host: ""
  annotations: {}

# The schema registry, on port 8085 of each pod. It has the TLS, the users and networkPolicy.clients of the other ports.
schemaRegistry:
  enabled: false

# Records over HTTP on port 8086, and MQTT on port 1883, with the same protection as the schema registry.
httpRecords:
  enabled: false
mqtt:
  enabled: false

# Post records to a URL, with any option of forwarder_http: { url: "https://example.com/hook", topics: orders }
# Secret options come from the Secret `secretName`. `secretKeys` lists them, and its default is [ secret ].
httpForwarder: {}

# An S3 bucket for tiered topics. Further options go into config.plugins.objects_s3.
tieredStorage:
  enabled: false
  endpoint: ""
  bucket: ""
  region: us-east-1
  # A Secret whose key `credentials` is the credentials_file. Leave it empty if the pods have a role.
  secretName: ""

# The peer port is closed to others. The lists are `from` items of a NetworkPolicy; an empty one admits everybody.
networkPolicy:
  enabled: true
  clients: []
  external: []
  http: []

# A ServiceMonitor and a PrometheusRule for the Prometheus Operator.
monitoring:
  enabled: false
  # The alerts cover all clusters of a Prometheus, so one release with them is enough.
  alerts: true
  # The labels by which your Prometheus selects both objects.
  labels: {}
  # With authentication: the user who scrapes. The chart creates it, with its password in auth.secretName.
  user: prometheus

# Set the three IDs to null if the platform assigns them.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

# Passed to Kubernetes as they are. Without `affinity`, pods prefer different machines.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
serviceAccountAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
