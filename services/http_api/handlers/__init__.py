"""The endpoints below `/v1`. Each translates between HTTP and one of the shared operations."""
