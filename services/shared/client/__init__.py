"""The NATS client of the operator tools and of the console (ADR-0050)."""
