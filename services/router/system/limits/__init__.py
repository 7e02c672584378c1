"""Connection and leafnode limits of accounts, across routers and servers (`docs/design/identity.md#account-limits`).

- `remote_servers`: what other servers have reported, and when to ask them again.
- `tracker`: exchanges those reports in the system account.
- `surplus`: selects the connections to close in an account that is over a limit.
- `enforcer`: finds such accounts and closes the connections.
- `usage_exchange`: shares rate limits and the connections of limited users with all routers
  (`docs/design/identity.md#rate-limits`).
- `service`: connects these parts and the sibling routers.
"""
