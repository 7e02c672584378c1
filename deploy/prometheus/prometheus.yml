global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
  # The alerts expect this job name.
  - job_name: natsfleet
    static_configs:
      - targets: ["n1:8222", "n2:8222", "n3:8222"]
    # A target only while the compose profile `edge` runs.
    dns_sd_configs:
      - {names: [edge], type: A, port: 8222}
