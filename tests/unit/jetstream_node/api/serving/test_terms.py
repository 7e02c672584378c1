"""When a node may execute or forward a change."""

from contextlib import nullcontext
from contextvars import copy_context
from unittest.mock import AsyncMock, Mock

import pytest

from natsfleet.jetstream_node.api.serving.addressee import Addressee, Routing, parse_routing
from natsfleet.jetstream_node.api.serving.terms import RequestTerms
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import BEFORE_PROPOSAL
from natsfleet.shared.wire.jetstream_errors import ErrorCode

LOCAL, PEER, GROUP = 1, 2, 7
SENT_TO = Addressee(group=GROUP, term=4)


def test_only_the_last_header_names_the_addressee():
    forged, stated = b"Natsfleet-Addressee: 1 1 1\r\n", b"Natsfleet-Addressee: 7 4 9\r\n"
    assert parse_routing(b"NATS/1.0\r\n" + forged + stated + b"\r\n") == Routing(SENT_TO, 9)
    assert parse_routing(b"NATS/1.0\r\n" + forged + b"A: b\r\n\r\n") == Routing()


@pytest.mark.parametrize(
    ("leader", "term", "has_quorum", "handed_over", "is_allowed"),
    [
        pytest.param(LOCAL, 4, True, None, True, id="confirmed leader"),
        pytest.param(LOCAL, 4, False, None, False, id="replaced without knowing it"),
        pytest.param(PEER, 5, True, None, False, id="replaced"),
        pytest.param(LOCAL, 6, True, None, False, id="elected again"),
        pytest.param(PEER, 5, True, 4, True, id="handed over"),
        pytest.param(PEER, 7, True, 6, False, id="handed over in a later term"),
    ],
)
async def test_change_leaves_its_term_only_with_a_quorum(leader, term, has_quorum, handed_over, is_allowed):
    leaders = LeaderTracker(LOCAL)
    leaders.update(GROUP, leader, term=term)
    store = Mock(operate=AsyncMock(side_effect=None if has_quorum else ApiError(ErrorCode.UNAVAILABLE)))
    terms = RequestTerms(store, leaders, Mock(handed_over_term={GROUP: handed_over}.get))
    with nullcontext() if is_allowed else pytest.raises(ApiError, match="has been replaced"):
        await terms.check_may_pass_on(SENT_TO)
    assert terms.is_current(SENT_TO, GROUP) == ((leader, term) == (LOCAL, 4))


def test_handler_proposes_nothing_in_a_later_term():
    leaders = LeaderTracker(LOCAL)
    leaders.update(GROUP, LOCAL, term=4)
    with RequestTerms(Mock(), leaders, Mock()).confine(SENT_TO):
        BEFORE_PROPOSAL.get()(GROUP)
        leaders.update(GROUP, LOCAL, term=6)
        with pytest.raises(ApiError, match="has been replaced"):
            BEFORE_PROPOSAL.get()(GROUP)
        BEFORE_PROPOSAL.get()(GROUP + 1)
        of_started_task = copy_context()
    of_started_task[BEFORE_PROPOSAL](GROUP)
