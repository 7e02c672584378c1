"""Logins with the tokens of identity providers, which `fleet { issuers }` lists.

- `tokens`: parses a token and checks its header and its standard claims.
- `keys`: parses a key set and checks a signature.
- `rules`: maps claims to an account and permissions.
- `users`: combines these into a login, and repeats the decision after a reload.
- `key_sources`, `key_keeper`, `service`: fetch and cache the keys. Only these do I/O.
"""
