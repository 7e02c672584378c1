"""Runs the benchmarks that `docs/performance.md` names, and writes their results into it."""
