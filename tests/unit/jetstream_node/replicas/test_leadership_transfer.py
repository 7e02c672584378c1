"""A stream drains during a leadership transfer, and resumes if this node remains the leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from services.jetstream_node.cluster.leaders import TRANSFER_TIMEOUT_S, LeaderTracker
from services.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine, StreamAssignment
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.registry import Registry
from services.shared.config.options.accounts import AccountJetStream
from services.shared.engine.operations import TransferLeadership
from services.shared.telemetry.log import Logger

ME, OTHER, GROUP = 1, 2, 7


@pytest.mark.parametrize(("new_leader", "expected"), [(OTHER, []), (ME, ["resume"])])
async def test_stream_drains_until_transfer_ends(
    new_leader: int, expected: list[str], autojump_clock: MockClock
) -> None:
    calls: list[str] = []

    def make_recorder(name: str) -> Any:
        return lambda group, *_: calls.append(name)

    unused: Any = None
    lifecycle: Any = SimpleNamespace(drain=make_recorder("drain"), resume=make_recorder("resume"))
    leaders = LeaderTracker(ME)

    def transfer(operation: TransferLeadership) -> None:
        if "drain" in calls:
            leaders.update(operation.group, new_leader, term=2)
        calls.append("transfer")

    store: Any = SimpleNamespace(operate_nowait=transfer)
    leaders.update(GROUP, ME, term=1)
    reconciler = Reconciler(
        MetaStateMachine(),
        Registry({}),
        store,
        lifecycle=lifecycle,
        leaders=leaders,
        log=Logger(lambda level, text, about: None),
    )
    with trio.move_on_after(2 * TRANSFER_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            await nursery.start(reconciler.run, unused)
            reconciler.transfer_leadership(GROUP, OTHER)
    assert calls == ["transfer", "drain", "transfer", *expected]


async def test_quick_reelection_restarts_serving(autojump_clock: MockClock) -> None:
    calls: list[str] = []

    def make_recorder(name: str) -> Any:
        async def record_call(*_: object, **__: object) -> None:
            calls.append(name)

        return record_call

    assignment = StreamAssignment(
        account="A", group=GROUP, config=StreamConfig(name="S"), created="t", peers=(ME, OTHER, 3), version=5
    )
    stream = SimpleNamespace(consumers={}, config=assignment.config)
    machine: Any = SimpleNamespace(by_group={GROUP: assignment}, removed={})
    registry: Any = SimpleNamespace(by_group={GROUP: (SimpleNamespace(limits=AccountJetStream()), stream)})
    lifecycle: Any = SimpleNamespace(serve=make_recorder("serve"), stop_serving=make_recorder("stop_serving"))
    store: Any = SimpleNamespace(open=make_recorder("open"))
    coordinator = SimpleNamespace(on_leadership_change=make_recorder("leadership_change"))
    reconciler = Reconciler(
        machine,
        registry,
        store,
        lifecycle=lifecycle,
        leaders=LeaderTracker(ME),
        log=Logger(lambda level, text, about: None),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(reconciler.run, coordinator)
        reconciler.on_assignment_change(AssignmentChange(None, assignment, is_creation=True))
        reconciler.on_role_change(GROUP, "leader")
        await wait_all_tasks_blocked()
        reconciler.on_role_change(GROUP, "follower")
        reconciler.on_role_change(GROUP, "leader")
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert calls == [
        "open",
        "serve",
        "leadership_change",
        "stop_serving",
        "leadership_change",
        "serve",
        "leadership_change",
    ]
