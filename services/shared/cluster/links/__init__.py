"""How routes, gateways and leafnodes connect: name lookup, dialing, TLS, handshake deadlines and backoff (ADR-0049)."""
