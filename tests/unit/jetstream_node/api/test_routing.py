"""Which node handles an API request."""

from unittest.mock import Mock

from services.jetstream_node.api.dispatcher import ApiEndpoint
from services.jetstream_node.api.routing import RequestRouter
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.shared.engine.streams import META

LOCAL, PEER = 1, 2


def test_step_down_belongs_to_the_leader_at_its_arrival() -> None:
    leaders = LeaderTracker(LOCAL)
    router = RequestRouter(Mock(), leaders, Mock(), Mock())
    step_down, info = ApiEndpoint("META.LEADER.STEPDOWN", ""), ApiEndpoint("INFO", "")
    for leader, is_for_peer in ((0, False), (PEER, True), (LOCAL, False)):
        leaders.update(META, leader, term=1)
        assert router.is_step_down_of_peer(Mock(), step_down, ()) == is_for_peer
        assert not router.is_step_down_of_peer(Mock(), info, ())
