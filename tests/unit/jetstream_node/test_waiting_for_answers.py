"""Nobody waits for the answer of somebody who has gone."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio
from trio.testing import MockClock

from services.jetstream_node.answers_loop import Answers
from services.shared.engine.events import Delivery

LONG_S = 4.0


async def test_answers_are_waited_for_as_long_as_somebody_may_give_them(autojump_clock: MockClock) -> None:
    keeping: Any = type("Keeping", (), {"subscribe": lambda self, wanted: None})()

    def publish(messages: Sequence[Any]) -> None:
        for _, _, reply, _, body in messages:
            answers.take(Delivery(0, 0, 0, reply, b"", 0, b"one to " + body))

    answers, begun = Answers(keeping, publish=publish), trio.current_time()

    def are_there(found: Sequence[bytes]) -> bool:
        assert found == [b"one to all"]
        return trio.current_time() < begun + LONG_S / 2

    found = await answers.ask(0, "subject", b"all", count=2, within_s=LONG_S, others=are_there)
    assert found == [b"one to all"]
    assert trio.current_time() < begun + LONG_S
