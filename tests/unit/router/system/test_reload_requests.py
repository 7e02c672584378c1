"""Tracking of pending RELOAD requests."""

from __future__ import annotations

import pytest

from natsfleet.router.system.requests import WAITING_MAX, ReloadRequests
from natsfleet.shared.system.requests import EndpointError, Requester


def test_outcome_is_matched_to_requester() -> None:
    request_ids: list[int] = []
    requests = ReloadRequests(request_ids.append)
    one, other = Requester(reply=b"one"), Requester(reply=b"other")
    requests.start(one)
    requests.start(other)
    assert [requests.complete(number) for number in reversed(request_ids)] == [other, one]
    assert requests.complete(request_ids[0]) is None


def test_pending_requests_are_bounded() -> None:
    requests = ReloadRequests(lambda number: None)
    for _ in range(WAITING_MAX):
        requests.start(Requester())
    with pytest.raises(EndpointError, match="are already pending"):
        requests.start(Requester())
