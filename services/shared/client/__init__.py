"""The NATS client of the operator tools, the console and the HTTP API (`docs/design/operations.md#the-tools-client`)."""
