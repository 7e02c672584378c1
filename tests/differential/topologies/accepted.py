"""The differences in which nats-server is wrong. docs/compatibility/connections.md lists each."""

from __future__ import annotations

from natsfleet.shared.subjects.tokens import matches
from tests.differential.topologies.model import Topology
from tests.differential.topologies.network import Event


def accepted_reason(topology: Topology, event: Event, *, expected: set[int], actual: set[int]) -> str:
    """Return why an event may occur `actual` times per round instead of `expected` times, or an empty string."""
    # The nats-servers of a mixed topology still add some of the duplicates.
    is_fewer = actual == {1} or (bool(topology.nats_servers) and min(actual) >= 1)
    if event.kind == "queue" and is_fewer and min(expected) > max(actual):
        return "nats-server delivers one message to a queue group twice"
    if event.kind == "queue" and actual == {max(expected) + 1} and _is_renamed_leaf_message(topology, event):
        return "nats-server does not deliver a leafnode's mapped or imported message to a remote queue group"
    if _is_reply_against_a_stream_import(topology, event) and (actual == {0} or topology.nats_servers):
        return "nats-server passes a reply from an importing account through a gateway"
    return ""


def _is_renamed_leaf_message(topology: Topology, event: Event) -> bool:
    [publisher] = (client for client in topology.clients if client.name == event.publisher)
    all_rules = (topology.rules, *(cluster.rules for cluster in topology.clusters))
    sources = [each.source for rules in all_rules for each in rules.mappings]
    sources += [
        each.subject if each.kind == "stream" else each.local_subject for rules in all_rules for each in rules.imports
    ]
    return bool(topology.cluster(publisher.cluster).hub) and any(matches(source, event.subject) for source in sources)


def _is_reply_against_a_stream_import(topology: Topology, event: Event) -> bool:
    if event.kind != "reply" or not event.subject.startswith(("x.", "y.")) or len(topology.supercluster) == 1:
        return False
    accounts = {
        each.account for each in topology.clients if each.name in (event.publisher, event.receiver.partition("/")[0])
    }
    return len(accounts) == 2
