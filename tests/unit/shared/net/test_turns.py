"""The order in which waiting logins are served."""

from __future__ import annotations

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.shared.net.turns import LATE_S, OVERDUE_S, SHARED_TURN, LoginQueue, Turns


def serve(queue: LoginQueue[str], *, now: float) -> list[str]:
    order = []
    while queue:
        order.append(queue.pop(now).item)
        queue.count_turn()
    return order


@pytest.mark.parametrize("overload", [1, 2, 10])
def test_completed_logins_stay_at_their_peak_under_overload(overload: int) -> None:
    """A login needs one tick of the server and then 0.2 s more, and its client gives up after 2 s."""
    queue, tick_s, ticks, completed = LoginQueue[str](), 0.01, 3000, 0
    for tick in range(ticks):
        now = tick * tick_s
        for _ in range(overload):
            queue.push("client", since=now)
        while (waited_s := now - queue.pop(now).since) >= 2:
            pass  # This client has hung up.
        queue.count_turn()
        completed += waited_s + 0.2 < 2
    assert completed == ticks
    assert len(queue) <= overload * (OVERDUE_S + LATE_S) / tick_s


def test_patient_client_is_served_while_newer_ones_keep_coming() -> None:
    queue = LoginQueue[str]()
    queue.push("patient", since=0)
    for _ in range(100):
        queue.push("new", since=OVERDUE_S)
    assert serve(queue, now=OVERDUE_S).index("patient") == SHARED_TURN - 1


def test_urgent_logins_go_first_but_leave_turns_to_the_others() -> None:
    queue = LoginQueue[str]()
    queue.push("client", since=0)
    for _ in range(100):
        queue.push("urgent", since=0, is_urgent=True)
    assert serve(queue, now=0).index("client") == SHARED_TURN - 1


@pytest.mark.parametrize("is_granted", [False, True])
async def test_cancelled_waiter_passes_its_turn_on(is_granted: bool) -> None:
    turns, leaving, served = Turns(1), trio.CancelScope(), []

    async def work(name: str, scope: trio.CancelScope) -> None:
        with scope:
            async with turns.take(is_urgent=False):
                served.append(name)

    async with trio.open_nursery() as nursery:
        async with turns.take(is_urgent=False):
            for name, scope in (("leaving", leaving), ("next", trio.CancelScope())):
                nursery.start_soon(work, name, scope)
                await wait_all_tasks_blocked()
            leaving.cancel()
            if not is_granted:
                await wait_all_tasks_blocked()
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert served == ["next"]
