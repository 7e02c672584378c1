"""Replicas that were unassigned while a node was down are removed at startup."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.entries import MetaEntry, decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.shared.engine.operations import ForgetStream, RaftStatus, RemoveStream
from natsfleet.shared.telemetry.log import Logger

ME = 1


def entry(name: str, peers: list[int]) -> MetaEntry:
    return decode_entry({"create": {"account": "A", "config": {"name": name}, "created": "t", "peers": peers}})


async def test_moved_and_deleted_streams_are_removed() -> None:
    machine, removed = MetaStateMachine(), []
    for index, create in enumerate((entry("GONE", [ME]), entry("MOVED", [2, 3]), entry("STAYS", [ME, 2])), start=1):
        machine.apply(index, create)
    machine.apply(4, decode_entry({"delete": {"account": "A", "name": "GONE"}}))

    async def operate(operation):
        if isinstance(operation, RemoveStream):
            removed.append(operation.group)
        return RaftStatus(is_assigned=False)

    unused: Any = None
    submitted: list[object] = []
    store: Any = SimpleNamespace(operate=operate, operate_nowait=submitted.append)
    reconciler = Reconciler(
        machine,
        Registry({}),
        store,
        lifecycle=unused,
        claims=SimpleNamespace(is_enabled=False),
        swaps=SimpleNamespace(),
        leaders=LeaderTracker(ME),
        log=Logger(lambda level, text, about: None),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(reconciler.run, SimpleNamespace(catch_up=trio.lowlevel.checkpoint), [1, 2, 3])
        for group in (1, 2):
            await reconciler.wait_reconciled(group, timeout_s=5)
        nursery.cancel_scope.cancel()
    assert sorted(removed) == [1, 2]
    assert submitted == [ForgetStream(2)], "only a stream that goes on elsewhere can have later secure deletes"
