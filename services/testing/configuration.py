"""The parts of a configuration that join nodes into a cluster."""

from __future__ import annotations

from collections.abc import Iterable


def node_names(count: int) -> list[str]:
    """Return `n1`, `n2` and so on."""
    return [f"n{number}" for number in range(1, count + 1)]


def format_cluster_block(*, name: str, listen: str, routes: Iterable[str], more: str = "") -> str:
    """Return a `cluster` block. Addresses are `HOST:PORT`, an empty `name` is left out, and `more` adds options."""
    urls = ", ".join(f'"nats://{address}"' for address in routes)
    named = f"name: {name}, " if name else ""
    return f'cluster {{ {named}listen: "{listen}", routes: [{urls}]\n{more} }}\n'
