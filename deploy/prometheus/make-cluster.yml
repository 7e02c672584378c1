# Scrapes the nodes of `make cluster`. The intervals are short, so that a change shows at once (docs/tutorial.md).
global:
  scrape_interval: 2s
  evaluation_interval: 2s

rule_files: [alerts.yml]

scrape_configs:
  # The alerts expect this job name.
  - job_name: natsfleet
    static_configs:
      - targets: ["127.0.0.1:8222", "127.0.0.1:8223", "127.0.0.1:8224"]
