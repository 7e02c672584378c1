"""The monitor role: a node's HTTP monitoring port. It stores no data and requests everything through the router."""
