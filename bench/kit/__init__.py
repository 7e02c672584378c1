"""What all benchmarks share: servers, clients, credentials and CPU times."""
