"""How routes, gateways and leafnodes connect: name lookup, dialing, TLS, handshake deadlines and backoff.

See `docs/design/messages.md#links-between-servers`.
"""
