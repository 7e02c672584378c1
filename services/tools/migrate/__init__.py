"""`natsfleet migrate`: moves an account's streams and consumers from a running server.

See `docs/design/operations.md#staged-streams`.
"""
