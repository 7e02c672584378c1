"""A request does not wait for responders that have gone offline."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio
from trio.testing import MockClock

from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.shared.engine.events import Delivery

TIMEOUT_S = 4.0


async def test_request_ends_when_no_responder_remains(autojump_clock: MockClock) -> None:
    store: Any = type("FakeStore", (), {"subscribe": lambda self, subscriptions: None})()

    def publish(messages: Sequence[Any]) -> None:
        for each in messages:
            requester.on_message(Delivery(0, 0, 0, each.reply, b"", b"", b"one to " + each.payload))

    requester, started = Requester(store, publish=publish), trio.current_time()

    def expect_more(responses: Sequence[bytes]) -> bool:
        assert responses == [b"one to all"]
        return trio.current_time() < started + TIMEOUT_S / 2

    responses = await requester.request(0, "subject", b"all", count=2, timeout_s=TIMEOUT_S, expect_more=expect_more)
    assert responses == [b"one to all"]
    assert trio.current_time() < started + TIMEOUT_S
