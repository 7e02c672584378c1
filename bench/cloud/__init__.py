"""The benchmark of everyday operations on a cloud's disk and network."""
