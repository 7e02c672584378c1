"""Which node handles an API request."""

from unittest.mock import AsyncMock, Mock, patch

import pytest

from services.jetstream_node.api.serving import routing
from services.jetstream_node.api.serving.dispatcher import ApiDispatcher
from services.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from services.jetstream_node.api.serving.routing import RequestRouter
from services.jetstream_node.cluster.leaders import LeaderTracker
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
