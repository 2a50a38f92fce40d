# Configuration for docker-compose.yml. For other deployments, list your nodes' S3 addresses as targets.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: holdfast
    metrics_path: /metrics
    static_configs:
      - targets: [node1:9000, node2:9000, node3:9000, node4:9000]
