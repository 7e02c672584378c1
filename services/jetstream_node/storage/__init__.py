"""The store directory, its encryption keys and the stream worker."""
