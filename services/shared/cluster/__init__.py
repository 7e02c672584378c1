"""Routes and gateways to other servers."""
