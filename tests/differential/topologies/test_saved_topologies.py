"""Topologies in which natsfleet once differed from nats-server, and the tool's own checks."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tests.differential.topologies.comparison import compare
from tests.differential.topologies.generation import generate, simplifications
from tests.differential.topologies.model import Client, Cluster, Remote, Subscription, Topology


@pytest.mark.parametrize("path", sorted(Path(__file__).with_name("saved").glob("*.json")), ids=lambda path: path.stem)
def test_saved_topology_delivers_as_on_nats_server(path):
    result = asyncio.run(compare(msgspec.json.decode(path.read_bytes(), type=Topology)))
    assert result.events
    assert not result.faults


def test_known_difference_is_reported():
    """On nats-server, `deny_imports` also blocks the export of that subject."""
    leaf = Cluster("ship", hub="east", remotes=(Remote("A", "A", deny_imports=("x.a",)),))
    clients = Client("c0", "ship", "A"), Client("c1", "east", "A", subscriptions=(Subscription("x.*"),))
    faults = asyncio.run(compare(Topology((Cluster("east"), leaf), clients))).faults
    assert ("c0", "x.a", "message", 0, 1) in [(*each.event[:3], each.expected, each.actual) for each in faults]


@pytest.mark.parametrize("seed", range(20))
def test_generated_topology_can_be_saved_and_simplified(seed):
    topology = generate(seed)
    assert topology.is_valid()
    assert msgspec.json.decode(msgspec.json.encode(topology), type=Topology) == generate(seed)
    assert topology not in simplifications(topology)
    assert replace(topology, clients=topology.clients[1:]) in simplifications(topology)
