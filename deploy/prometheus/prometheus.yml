# Prometheus configuration for the `obs` profile of docker-compose.yml.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # The ServiceIsAway alert selects targets by this job name.
  - job_name: brew
    # These targets are static, so that a stopped service is reported as down.
    static_configs:
      - targets:
          - order-service:9100
          - inventory-service:9100
          - payment-service:9100
          - payment-gateway:9100
    # DNS returns one address for each publisher replica.
    dns_sd_configs:
      - names: [outbox-publisher]
        type: A
        port: 9100
        refresh_interval: 5s

  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]
