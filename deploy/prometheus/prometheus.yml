global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [ alerts.yml ]

scrape_configs:
  - job_name: streamit
    static_configs:
      - targets: [ "broker1:9090", "broker2:9090", "broker3:9090", "controller1:9090" ]
        labels: { cluster: compose }    # the variable "Cluster" of the dashboard
