"""A leader stops its group's input before it hands over, and resumes if it remains the leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock, call

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.replicas.transfers import ACK_GRACE_S, HANDOVER_S, REQUESTS_TIMEOUT_S, LeaderTransfers
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.engine.operations import CompleteTransfer, ConfirmLeadership
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.eventually import pace

ME, OTHER, GROUP = 1, 2, 7


async def begin_transfer(nursery, *, is_claimed: bool = True, wait_requests=None, has_quorum: bool = True):
    parts, leaders = Mock(), LeaderTracker(ME)
    parts.claims.suspend = AsyncMock(return_value=is_claimed)
    parts.store.operate = AsyncMock(side_effect=None if has_quorum else ApiError(ErrorCode.UNAVAILABLE))
    leaders.update(GROUP, ME, term=1)
    transfers = LeaderTransfers(parts.store, leaders, parts.claims, parts.lifecycle)
    await nursery.start(transfers.run, wait_requests or AsyncMock())
    transfers.on_change(GROUP, is_active=True)
    return transfers, leaders, parts


@pytest.mark.parametrize(("is_claimed", "delay_s"), [(True, 0), (False, ACK_GRACE_S)])
async def test_input_stops_before_the_transfer_and_resumes_if_it_fails(nursery, autojump_clock, is_claimed, delay_s):
    transfers, leaders, parts = await begin_transfer(nursery, is_claimed=is_claimed)
    await pace(delay_s + 0.001, why="the grace for acks ends")
    completion = call.store.operate_nowait(CompleteTransfer(GROUP, forwards_pulls=is_claimed, offline=[]))
    confirmation = call.store.operate(ConfirmLeadership(GROUP))
    assert parts.mock_calls == [call.claims.suspend(GROUP), call.lifecycle.drain(GROUP), confirmation, completion]
    assert not leaders.is_serving_leader(GROUP)
    transfers.on_change(GROUP, is_active=False)
    assert parts.mock_calls[4:] == [call.lifecycle.resume(GROUP), call.claims.resume(GROUP)]
    assert leaders.is_serving_leader(GROUP)
    assert transfers.handed_over_term(GROUP) is None


@pytest.mark.parametrize(("has_quorum", "term"), [(True, 1), (False, None)])
async def test_handover_counts_for_a_limited_time_if_a_quorum_confirms_it(nursery, autojump_clock, has_quorum, term):
    transfers, leaders, _ = await begin_transfer(nursery, has_quorum=has_quorum)
    await pace(HANDOVER_S * 0.9, why="the handover still counts")
    leaders.update(GROUP, OTHER, term=2)
    assert transfers.handed_over_term(GROUP) == term
    await pace(HANDOVER_S * 0.2, why="the handover expires")
    assert transfers.handed_over_term(GROUP) is None


async def test_settled_transfer_goes_on_only_after_the_flush(nursery):
    transfers, _, parts = await begin_transfer(nursery)
    flushed = trio.Event()
    parts.claims.flush_output = lambda group: flushed.wait()
    await wait_all_tasks_blocked()
    transfers.on_settled(GROUP)
    await wait_all_tasks_blocked()
    assert parts.store.operate_nowait.call_count == 1
    flushed.set()
    await wait_all_tasks_blocked()
    assert parts.store.operate_nowait.call_count == 2


async def test_transfer_waits_a_limited_time_for_accepted_requests(nursery, autojump_clock):
    _, leaders, parts = await begin_transfer(nursery, wait_requests=lambda group: trio.sleep_forever())
    await pace(REQUESTS_TIMEOUT_S * 0.9, why="the requests still have time")
    assert leaders.is_serving_leader(GROUP) and not parts.store.operate_nowait.called
    await pace(REQUESTS_TIMEOUT_S * 0.2, why="their time runs out")
    parts.store.operate_nowait.assert_called_once()


async def test_lost_leadership_ends_the_preparation(nursery, autojump_clock):
    transfers, leaders, parts = await begin_transfer(nursery, wait_requests=lambda group: trio.sleep_forever())
    await wait_all_tasks_blocked()
    leaders.update(GROUP, OTHER, term=2)
    transfers.on_leader_change(GROUP)
    await pace(2 * REQUESTS_TIMEOUT_S, why="a time-out would have fired")
    assert not parts.store.operate_nowait.called


async def test_quick_reelection_restarts_serving(autojump_clock: MockClock) -> None:
    calls: list[str] = []

    def make_recorder(name: str) -> Any:
        async def record_call(*_: object, **__: object) -> None:
            calls.append(name)

        return record_call

    assignment = StreamAssignment(
        account="A", group=GROUP, config=StreamConfig(name="S"), created="t", peers=(ME, OTHER, 3), version=5
    )
    stream = SimpleNamespace(name="S", consumers={}, config=assignment.config)
    machine: Any = SimpleNamespace(by_group={GROUP: assignment}, removed={})
    registry: Any = SimpleNamespace(
        by_group={GROUP: (SimpleNamespace(name="A", number=1, is_removed=False, limits=AccountJetStream()), stream)},
        find_account={}.get,
    )
    lifecycle: Any = SimpleNamespace(serve=make_recorder("serve"), stop_serving=make_recorder("stop_serving"))
    store: Any = SimpleNamespace(open=make_recorder("open"), subscribe=Mock())
    coordinator = SimpleNamespace(on_leadership_change=make_recorder("leadership_change"))
    reconciler = Reconciler(
        machine,
        registry,
        store,
        lifecycle=lifecycle,
        claims=Mock(),
        swaps=Mock(),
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
