"""Which node handles an API request."""

from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from services.jetstream_node.api.serving import routing
from services.jetstream_node.api.serving.dispatcher import ApiDispatcher
from services.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from services.jetstream_node.api.serving.routing import RequestRouter
from services.jetstream_node.cluster.leaders import LeaderTracker, Transferee
from services.jetstream_node.meta.entries import decode_entry
from services.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine
from services.jetstream_node.replicas.reconciler import Reconciler
from services.shared.engine.operations import META

LOCAL, PEER = 1, 2


def test_step_down_belongs_to_the_leader_at_its_arrival() -> None:
    leaders = LeaderTracker(LOCAL)
    router = RequestRouter(Mock(), leaders, Mock(), Mock())
    step_down, info = (ApiDispatcher(ENDPOINTS).find(name.split("."))[0] for name in ("META.LEADER.STEPDOWN", "INFO"))
    for leader, is_for_peer in ((0, False), (PEER, True), (LOCAL, False)):
        leaders.update(META, leader, term=1)
        assert router.is_step_down_of_peer(Mock(), step_down, ()) == is_for_peer
        assert not router.is_step_down_of_peer(Mock(), info, ())


@pytest.mark.parametrize("successor", [0, PEER], ids=["left the group", "transferred leadership"])
@pytest.mark.parametrize("is_removed", [False, True], ids=["replica present", "replica removed"])
def test_former_leader_hands_off_requests_after_the_move_has_ended(successor: int, is_removed: bool) -> None:
    leaders = LeaderTracker(LOCAL)
    router = RequestRouter(Mock(), leaders, Mock(), Mock())
    account = Mock(streams={"S": Mock(group=7, assignment=Mock(peers=(PEER,), hosts=(PEER,)))})
    info, args = ApiDispatcher(ENDPOINTS).find(["STREAM", "INFO", "S"])
    leaders.update(7, LOCAL, term=4)
    leaders.update(7, successor, term=5 if successor else 4)
    if is_removed:
        leaders.forget(7)
    assert router.transferees(account, info, args) == [Transferee(PEER, 5)]
    assert router.is_transferring(account, info, args)


async def test_request_is_left_to_others_if_the_stream_moves_before_it_is_served(autojump_clock) -> None:
    machine, leaders = MetaStateMachine(), LeaderTracker(LOCAL)
    machine.apply(
        1, decode_entry({"create": {"account": "A", "config": {"name": "S"}, "created": "t", "peers": [LOCAL]}})
    )
    leaders.update(1, LOCAL, term=4)
    stream = Mock(group=1, assignment=machine.by_group[1])
    reconciler = Reconciler(machine, Mock(), Mock(), lifecycle=Mock(), leaders=leaders, log=Mock())
    router = RequestRouter(Mock(), leaders, reconciler, Mock(conflict=""))
    router.on_caught_up()

    async def move() -> None:
        await trio.testing.wait_all_tasks_blocked()
        before = stream.assignment
        stream.assignment = machine.by_group[1] = replace(before, peers=(PEER,))
        leaders.update(1, 0, term=4)
        reconciler.on_assignment_change(AssignmentChange(before, stream.assignment))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(move)
        info, args = ApiDispatcher(ENDPOINTS).find(["STREAM", "INFO", "S"])
        assert not await router.should_handle(Mock(streams={"S": stream}), info, args)
    assert trio.current_time() == 0


@pytest.mark.parametrize(
    "end_lease",
    [
        lambda leaders, clock: setattr(clock, "return_value", routing.LEASE_NS),
        lambda leaders, clock: leaders.begin_transfer(META),
        lambda leaders, clock: leaders.update(META, 0, term=1),
        lambda leaders, clock: leaders.update(META, LOCAL, term=2),
    ],
    ids=["expiry", "transfer", "step-down", "new term"],
)
async def test_lease_runs_from_the_start_of_the_confirmation(end_lease) -> None:
    leaders = LeaderTracker(LOCAL)
    leaders.update(META, LOCAL, term=1)
    with patch.object(routing, "time", Mock(monotonic_ns=Mock(return_value=0))) as time:
        clock = time.monotonic_ns
        slow_quorum = AsyncMock(side_effect=lambda group: setattr(clock, "return_value", routing.LEASE_NS - 1))
        router = RequestRouter(Mock(operate=slow_quorum), leaders, Mock(), Mock())
        assert not router.holds_meta_lease()
        assert await router.confirm_meta_leadership()
        assert router.holds_meta_lease()
        end_lease(leaders, clock)
        assert not router.holds_meta_lease()
