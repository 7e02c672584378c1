"""The pace at which the sources of one stream send their requests."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.jetstream_node.sourcing.link import HOLD_S, IN_FLIGHT_MAX, Pacer


@pytest.mark.parametrize("is_answered", [True, False])
async def test_requests_wait_for_earlier_ones_but_not_for_long(mock_clock: MockClock, is_answered: bool) -> None:
    pacer, answers = Pacer(), list[trio.Event]()

    async def request() -> None:
        async with pacer.turn():
            answers.append(answer := trio.Event())
            await answer.wait()

    async with trio.open_nursery() as nursery:
        for _ in range(3 * IN_FLIGHT_MAX):
            nursery.start_soon(request)
        await wait_all_tasks_blocked()
        assert len(answers) == IN_FLIGHT_MAX
        if is_answered:
            answers[0].set()
        else:
            mock_clock.jump(HOLD_S)
        await wait_all_tasks_blocked()
        assert len(answers) == IN_FLIGHT_MAX + (1 if is_answered else IN_FLIGHT_MAX)
        nursery.cancel_scope.cancel()
