"""JetStream combined with accounts, clusters, leafnodes, gateways and separately started roles."""
