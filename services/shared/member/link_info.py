"""The INFO lines that the control planes of a router and a jetstream_node exchange over their role link."""

from __future__ import annotations

import msgspec


class RouterInfo(msgspec.Struct, frozen=True):
    """What the router knows of the node and its cluster. Sent on each new link, and whenever it changes."""

    expected_nodes: int
    """How many JetStream nodes the cluster has at most, going by the configured routes."""
    connected: frozenset[str] = frozenset()
    """Ids of the servers to which the whole route pool is up."""
    extends_hub: bool = False
    """This node is a leafnode in its hub's JetStream domain, and the hub offers its streams."""
    joins_nats_server: bool = False
    """A route has led to a nats-server with JetStream in this node's domain."""
    lame_duck: bool = False
    reloaded_ns: int = 0
    """When the router last read the configuration file again."""


class JetStreamInfo(msgspec.Struct, frozen=True):
    """The jetstream_node's answer."""

    defers_to_hub: bool
    """It answers no API requests, so they may go to the hub."""


def info_line(info: msgspec.Struct) -> bytes:
    """The protocol line for a message."""
    return b"INFO " + msgspec.json.encode(info) + b"\r\n"
