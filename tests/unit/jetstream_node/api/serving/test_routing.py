"""Which node handles an API request."""

from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from natsfleet.jetstream_node.api.serving import routing
from natsfleet.jetstream_node.api.serving.dispatcher import ApiDispatcher
from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from natsfleet.jetstream_node.api.serving.routing import RequestRouter, Route
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.entries import decode_entry
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.shared.engine.operations import META

LOCAL, PEER = 1, 2


def make_info_call(stream, *, is_sole: bool):
    endpoint, args = ApiDispatcher(ENDPOINTS).find(["STREAM", "INFO", "S"])
    return Mock(account=Mock(find_stream={"S": stream}.get), endpoint=endpoint, args=args, is_sole=is_sole)


@pytest.mark.parametrize(
    ("leader", "is_sole", "route"),
    [
        (LOCAL, True, Route.UNDECIDED),
        (PEER, True, Route.ELSEWHERE),
        (0, True, Route.ELSEWHERE),
        (0, False, Route.UNDECIDED),
    ],
    ids=["leader", "follower", "the router waits for the election", "every node waits for the election"],
)
def test_only_the_leader_keeps_a_request_that_no_other_node_has(leader: int, is_sole: bool, route: Route) -> None:
    leaders = LeaderTracker(LOCAL)
    router = RequestRouter(Mock(), leaders, Mock(), Mock(conflict=""))
    router.on_caught_up()
    leaders.update(7, leader, term=4)
    call = make_info_call(Mock(group=7, assignment=Mock(hosts=(LOCAL, PEER))), is_sole=is_sole)
    assert router.route(call) is route
    leaders.begin_transfer(7)
    assert router.route(call) is (Route.ELSEWHERE if is_sole else route)


async def test_request_is_left_to_others_if_the_stream_moves_before_it_is_served(autojump_clock) -> None:
    machine, leaders = MetaStateMachine(), LeaderTracker(LOCAL)
    machine.apply(
        1, decode_entry({"create": {"account": "A", "config": {"name": "S"}, "created": "t", "peers": [LOCAL]}})
    )
    leaders.update(1, LOCAL, term=4)
    stream = Mock(group=1, assignment=machine.by_group[1])
    registry = Mock(by_group={}, find_account={}.get)
    reconciler = Reconciler(
        machine, registry, Mock(), lifecycle=Mock(), claims=Mock(), swaps=Mock(), leaders=leaders, log=Mock()
    )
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
        assert not await router.should_handle(make_info_call(stream, is_sole=True))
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
