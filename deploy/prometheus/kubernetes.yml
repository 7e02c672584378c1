# For a Prometheus that runs in Kubernetes without the operator (docs/howto/kubernetes.md#metrics-and-alerts).
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
  # The alerts expect this job name.
  - job_name: natsfleet
    # Mount the key scrape-token of the release's secret beside this file.
    authorization: {credentials_file: secrets/scrape-token}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [nats]}
        selectors: [{role: pod, label: app.kubernetes.io/component=nats}]
    relabel_configs:
      - {action: keep, source_labels: [__meta_kubernetes_pod_container_port_name], regex: monitor}
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme], regex: "(https?)", target_label: __scheme__}
      # Unlike its address, a pod's name survives a restart.
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
