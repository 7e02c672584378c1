"""The differences in which nats-server is wrong. docs/compatibility.md lists each."""

from __future__ import annotations

from tests.differential.topologies.model import Topology
from tests.differential.topologies.network import Event


def accepted_reason(topology: Topology, event: Event, *, expected: set[int], actual: set[int]) -> str:
    """Return why an event may occur `actual` times per round instead of `expected` times, or an empty string."""
    if event.kind == "queue" and actual == {1} and min(expected) > 1:
        return "nats-server delivers one message to a queue group twice"
    if _is_reply_against_a_stream_import(topology, event) and (actual == {0} or topology.nats_servers):
        return "nats-server passes a reply from an importing account through a gateway"
    return ""


def _is_reply_against_a_stream_import(topology: Topology, event: Event) -> bool:
    if event.kind != "reply" or not event.subject.startswith(("x.", "y.")) or len(topology.supercluster) == 1:
        return False
    accounts = {
        each.account for each in topology.clients if each.name in (event.publisher, event.receiver.partition("/")[0])
    }
    return len(accounts) == 2
