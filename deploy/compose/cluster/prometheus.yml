global:
  scrape_interval: 15s
  evaluation_interval: 15s

# compose.yaml mounts deploy/prometheus/alerts.yml next to this file.
rule_files:
  - alerts.yml

scrape_configs:
  # Each node directly: through the load balancer, every scrape would reach another node.
  - job_name: cairn
    static_configs:
      - targets: ["cairn-1:9200", "cairn-2:9200", "cairn-3:9200", "cairn-4:9200"]
