# Three StreamIt nodes. Clients in the cluster connect to streamit:8080, Kafka clients to streamit:9092.
# In other namespaces, the name is streamit.NAMESPACE.
#   kubectl apply -f deploy/kubernetes/streamit.yaml
# Set `image` to where you have pushed yours, and `storageClassName` if the default class is not a local or fast disk.
apiVersion: v1
kind: Service
metadata:
  name: streamit
  labels: { app: streamit }
spec:
  clusterIP: None                       # headless: each pod has a name of its own
  publishNotReadyAddresses: true        # nodes must find each other before any of them is ready
  selector: { app: streamit }
  ports:
    - { name: clients, port: 8080 }
    - { name: kafka, port: 9092 }
    - { name: nodes, port: 8081 }
    - { name: http, port: 9090 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: streamit
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: streamit }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: streamit
spec:
  serviceName: streamit
  replicas: 3
  podManagementPolicy: Parallel         # a new cluster forms when all three have started
  minReadySeconds: 30                   # time to find a bad version, before the next pod restarts
  selector:
    matchLabels: { app: streamit }
  template:
    metadata:
      labels: { app: streamit }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
    spec:
      terminationGracePeriodSeconds: 600 # for many partitions on a slow disk; a stuck node ends by itself
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: streamit }
      containers:
        - name: streamit
          image: streamit:latest
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: CLUSTER_DOMAIN, value: cluster.local }
          # Clients are told the full name of a pod, which resolves in every namespace.
          # The pods are streamit-0, -1 and -2, the nodes 1, 2 and 3.
          command:
            - bash
            - -c
            - >-
              name=$HOSTNAME.streamit.$NAMESPACE.svc.$CLUSTER_DOMAIN;
              exec streamitd --config /etc/streamit/streamit.cfg
              --set node.node_id=$((${HOSTNAME##*-} + 1))
              --set node.cluster=streamit-0.streamit:8081,streamit-1.streamit:8081,streamit-2.streamit:8081
              --set plugins.peer_grpc.advertised_host=$HOSTNAME.streamit
              --set plugins.transport_grpc.advertised_host=$name
              --set plugins.transport_host.advertised_host=$name
              --set plugins.transport_kafka.advertised_host=$name
              --set plugins.transport_kafka_host.advertised_host=$name
          ports:
            - { name: clients, containerPort: 8080 }
            - { name: kafka, containerPort: 9092 }
            - { name: nodes, containerPort: 8081 }
            - { name: http, containerPort: 9090 }
          # /live: the process works. A missing majority must not restart a pod.
          # /in-sync: the node serves clients, and its replicas have caught up since it started.
          livenessProbe:
            httpGet: { path: /live, port: http }
            periodSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /in-sync, port: http }
            periodSeconds: 2
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ ALL ] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/streamit }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ ReadWriteOnce ]
        resources:
          requests: { storage: 20Gi }
