"""`natsfleet migrate`: moves an account's streams and consumers from a running server (ADR-0029)."""
