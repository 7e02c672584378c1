"""Authentication: bind a connection to an account and a set of permissions.

- `directory`: accounts and users, compiled from the options.
- `connect_options`: CONNECT parsing.
- `authenticate`, `jwt_validation`: credential checks, which produce a `result.AuthResult`.
- `callout`: logins that an external service decides.
- `issuers`: logins with the tokens of identity providers.
- `recheck`, `jwt_recheck`: reauthorization after a config reload.

Only `login_waits`, `expiry_timer` and the fetching of keys in `issuers` wait or read a clock.
"""
