"""The operations of the benchmark, one module for each family."""
