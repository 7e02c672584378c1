"""The Prometheus `/metrics` endpoint.

`endpoint` fetches the monitoring responses ("views"). `native` and `streams` convert them to natsfleet's metrics,
`exporter` and `exporter_streams` to those of prometheus-nats-exporter, and `exposition` encodes the result. Everything
except `endpoint` and `times`, including prometheus_client, is imported on the first scrape.
"""
