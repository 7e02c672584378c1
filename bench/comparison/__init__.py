"""The `bench/compare` command: its cases, their rounds and the table of results."""
