"""What applications do with JetStream, and the servers that these workloads run on."""
