"""The NATS client of the operator tools and of the console (`docs/design/operations.md#the-tools-client`)."""
