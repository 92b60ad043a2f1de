# A cluster on one machine: three brokers, a controller, Prometheus and Grafana. docs/guides/deploy.md tells how to use it.
#   docker compose up --build -d        (or docker-compose)
#   docker compose exec controller1 streamit cluster describe
# Nothing asks for a password, so the ports are published on 127.0.0.1 only.
# remote_records lets the console show records to a browser on the host. Remove it if you publish its port to the network.
# gRPC clients on the host connect to localhost:8080,localhost:8081,localhost:8082.
# Other containers of this network connect to broker1:8080, broker2:8080 and broker3:8080.
# Kafka clients connect to 127.0.0.1:9092,127.0.0.1:9192,127.0.0.1:9292, or in this network to broker1:9092 and so on.
# For them, localhost may mean ::1, which is not published because a machine may lack it.
# The schema registry is at 127.0.0.1:8085, :8185 and :8285, or in this network at broker1:8085 and so on.
# localhost:9090/metrics has the state of the cluster and the lag of all groups; 9101, 9102 and 9103 have the traffic of each broker.

x-node: &node
  build: .
  restart: unless-stopped
  stop_grace_period: 10m      # for many partitions on a slow disk; a stuck node ends by itself

services:
  broker1:
    <<: *node
    container_name: streamit-broker1
    hostname: broker1         # what a node tells others to connect to
    ports: [ "127.0.0.1:8080:8082", "127.0.0.1:9092:9094", "127.0.0.1:8085:8085", "127.0.0.1:9101:9090" ]
    volumes: [ "broker1:/var/lib/streamit" ]
    command:
      - --config=/etc/streamit/compose.cfg
      - --set=node.node_id=1
      - --set=plugins.metrics_prom.remote_records=true
      - --set=plugins.transport_host.advertised_port=8080
      - --set=plugins.transport_kafka_host.advertised_port=9092

  broker2:
    <<: *node
    container_name: streamit-broker2
    hostname: broker2
    ports: [ "127.0.0.1:8081:8082", "127.0.0.1:9192:9094", "127.0.0.1:8185:8085", "127.0.0.1:9102:9090" ]
    volumes: [ "broker2:/var/lib/streamit" ]
    command:
      - --config=/etc/streamit/compose.cfg
      - --set=node.node_id=2
      - --set=plugins.metrics_prom.remote_records=true
      - --set=plugins.transport_host.advertised_port=8081
      - --set=plugins.transport_kafka_host.advertised_port=9192

  broker3:
    <<: *node
    container_name: streamit-broker3
    hostname: broker3
    ports: [ "127.0.0.1:8082:8082", "127.0.0.1:9292:9094", "127.0.0.1:8285:8085", "127.0.0.1:9103:9090" ]
    volumes: [ "broker3:/var/lib/streamit" ]
    command:
      - --config=/etc/streamit/compose.cfg
      - --set=node.node_id=3
      - --set=plugins.metrics_prom.remote_records=true
      - --set=plugins.transport_host.advertised_port=8082
      - --set=plugins.transport_kafka_host.advertised_port=9292

  controller1:                # no partitions; it answers clients' metadata calls too
    <<: *node
    container_name: streamit-controller1
    hostname: controller1
    ports: [ "127.0.0.1:8083:8082", "127.0.0.1:9090:9090" ]
    volumes: [ "controller1:/var/lib/streamit" ]
    command:
      - --config=/etc/streamit/compose.cfg
      - --set=node.node_id=4
      - --set=plugins.metrics_prom.remote_records=true
      - --set=broker.controller_only=true
      - --set=plugins.transport_host.advertised_port=8083

  prometheus:
    image: prom/prometheus:v2.53.2
    container_name: streamit-prometheus
    depends_on:               # so that `up` returns when clients can connect
      broker1: { condition: service_healthy }
      broker2: { condition: service_healthy }
      broker3: { condition: service_healthy }
    ports: [ "127.0.0.1:9091:9090" ]
    volumes: [ "./deploy/prometheus:/etc/prometheus:ro", "./docs/reference:/docs:ro", "prometheus:/prometheus" ]
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.external-url=http://localhost:9091    # this and the next line make the runbook_url of the alerts work
      - --web.user-assets=/docs

  grafana:                    # opens on the dashboard, without a login
    image: grafana/grafana:11.2.0
    container_name: streamit-grafana
    ports: [ "127.0.0.1:3000:3000" ]
    volumes: [ "./deploy/grafana/provisioning:/etc/grafana/provisioning:ro", "./deploy/grafana/dashboards:/etc/grafana/dashboards:ro" ]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/streamit.json

volumes:
  broker1:
  broker2:
  broker3:
  controller1:
  prometheus:
