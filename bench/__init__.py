"""Benchmarks that alternate the same load between natsfleet and nats-server and report ratios. Run `bench/compare`."""
