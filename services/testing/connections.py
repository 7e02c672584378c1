"""Cuts the connections of clients."""

from __future__ import annotations

from collections.abc import Iterable

from natsfleet.testing.errors import ServerError
from natsfleet.testing.system import SystemClient


def cut_connections(nodes: Iterable[SystemClient], *, name: str | None, account: str = "") -> int:
    """Close the client connections with this name, or all, and return their number.

    Raise ServerError if there is none, because the test would pass without its fault.
    """
    # All are listed first, so that a client that reconnects to another node at once is not cut twice.
    clients = [(node, client) for node in nodes for client in node.list_clients(account=account)]
    chosen = [(node, client) for node, client in clients if name in (None, client.label)]
    if not clients:
        raise ServerError("there is no connection to cut, because no client is connected")
    if not chosen:
        names = sorted({client.label for _, client in clients})
        raise ServerError(f"no client is named {name!r}; the connected clients have the names {names}")
    for node, client in chosen:
        node.kick(client.cid)
    return len(chosen)
