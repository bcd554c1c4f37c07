global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: heimdall-worker
    dns_sd_configs: # Every replica of the service, not one behind its name.
      - { names: [worker], type: A, port: 8080, refresh_interval: 10s }
  - job_name: rabbitmq
    metrics_path: /metrics/detailed
    params:
      family: [queue_coarse_metrics, queue_metrics]
    static_configs:
      - targets: ["rabbitmq:15692"]
  - job_name: rabbitmq-alarms # They are only on the default path.
    static_configs:
      - targets: ["rabbitmq:15692"]
    metric_relabel_configs:
      - { source_labels: [__name__], regex: "rabbitmq_alarms_.*", action: keep }
