"""A stream without a quorum gives up only the replicas that are still down when the meta leader decides."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace
from trio.testing import wait_all_tasks_blocked

from natsfleet.jetstream_node.api.meta_leader.assignment_lock import AssignmentLock
from natsfleet.jetstream_node.api.meta_leader.assignments import Move
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover
from natsfleet.jetstream_node.meta.state_machine import MoveOrigin, StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.wire.jetstream_errors import ErrorCode

ONE = StreamConfig(name="S", num_replicas=1)
THREE = replace(ONE, num_replicas=3)
SETTLED = StreamAssignment(account="A", group=1, config=THREE, created="t", peers=(1, 2, 3))
PAIR = replace(SETTLED, config=replace(ONE, num_replicas=2), peers=(2, 3))
GROWING = replace(SETTLED, move_index=9, previous_hosts=(1,), origin=MoveOrigin(peers=(1,), config=ONE))


async def scale_down(assignment, *, online, returning, intact=()):
    """The `returning` nodes come online while the meta leader waits in vain for the stream's leader."""

    async def has_leader(group):
        online.update(returning)
        return False

    async def fetch_intact_replicas(groups):
        return dict.fromkeys(intact, frozenset(groups))

    mover = StreamMover(
        Mock(),
        Mock(),
        Mock(place=lambda stream, config: (3,)),
        SimpleNamespace(is_online=online.__contains__, name_of=str),
        SimpleNamespace(has_leader=has_leader, fetch_intact_replicas=fetch_intact_replicas),
        SimpleNamespace(by_group={}),
    )
    return await mover.plan_update(Stream(assignment), ONE)


async def test_only_copy_is_not_given_up_when_its_node_returns_during_the_decision():
    assert await scale_down(GROWING, online={2, 3}, returning={1}) == Move((3,))


async def test_only_copy_is_not_given_up_while_its_node_is_down():
    with pytest.raises(ApiError) as raised:
        await scale_down(GROWING, online={2, 3}, returning=())
    assert raised.value.err_code == ErrorCode.STREAM_OFFLINE


@pytest.mark.parametrize(("returning", "abandoned"), [((), (2,)), ((2,), ())])
async def test_replicas_are_given_up_only_if_the_quorum_is_still_missing(returning, abandoned):
    assert await scale_down(PAIR, online={3}, returning=returning, intact=[3]) == Move((3,), abandoned)


@pytest.mark.parametrize("returning", [(2,), (1, 2)])
async def test_stream_whose_quorum_returns_is_scaled_down_as_usual(returning):
    assert await scale_down(SETTLED, online={3}, returning=returning, intact=[3]) == Move((3,))


@pytest.mark.parametrize(("assignment", "intact"), [(SETTLED, [3]), (PAIR, [])])
async def test_replicas_that_may_have_the_only_copy_of_a_message_are_not_given_up(assignment, intact):
    with pytest.raises(ApiError, match="may have messages only on nodes that are down"):
        await scale_down(assignment, online={3}, returning=(), intact=intact)


async def test_measurement_that_waits_for_a_node_is_shared_and_leaves_the_lock_free(mock_clock):
    may_answer, lock, selector = trio.Event(), AssignmentLock(), Mock()

    async def call_leaders(groups, call):
        await may_answer.wait()
        return {}

    rpc, registry = SimpleNamespace(call_leaders=call_leaders), SimpleNamespace(by_group={})
    mover = StreamMover(SimpleNamespace(lock=lock), None, selector, None, rpc, registry)
    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(mover.measure)
        await wait_all_tasks_blocked()
        async with lock.hold():
            may_answer.set()
            await wait_all_tasks_blocked()
            assert not selector.sizes.update.called
    assert selector.sizes.update.call_count == 1
