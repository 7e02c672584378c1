"""Matching of replies to the tasks that wait for them."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.shared.net.replies import PendingRequests, collect


async def deliver_to_waiting_task(pending, key, *replies):
    await wait_all_tasks_blocked()
    for reply in replies:
        pending.deliver(key, reply)


async def test_request_gets_its_own_replies_in_order(nursery):
    pending = PendingRequests()
    with pending.expect("a") as first, pending.expect("b") as second:
        pending.deliver("b", "other")
        nursery.start_soon(deliver_to_waiting_task, pending, "a", 1, 2)
        assert [await first.next(), await first.next(), await second.next()] == [1, 2, "other"]


async def test_reply_to_an_ended_request_is_dropped(autojump_clock):
    pending = PendingRequests()
    with pending.expect("a"):
        pending.deliver("a", "unread")
    pending.deliver("a", "late")
    with pending.expect("a") as replies:
        assert await collect(replies, timeout_s=1) == []


async def test_reply_after_a_cancelled_wait_is_kept(autojump_clock):
    pending = PendingRequests()
    with pending.expect("a") as replies:
        assert await collect(replies, timeout_s=1) == []
        pending.deliver("a", 1)
        assert await collect(replies, timeout_s=0) == [1]


@pytest.mark.parametrize(("last", "expected", "elapsed_s"), [(2, [1, 2], 0), (9, [1, 2, 3], 5)])
async def test_collection_ends_at_the_last_reply_or_the_timeout(autojump_clock, nursery, last, expected, elapsed_s):
    pending = PendingRequests()
    with pending.expect("a") as replies:
        nursery.start_soon(deliver_to_waiting_task, pending, "a", 1, 2, 3)
        assert await collect(replies, timeout_s=5, is_last=lambda reply: reply == last) == expected
    assert trio.current_time() == elapsed_s


async def test_second_waiting_task_is_refused_and_the_first_gets_the_reply(autojump_clock):
    pending, received = PendingRequests(), []

    async def wait(replies):
        received.append(await replies.next())

    with pending.expect("a") as replies, trio.fail_after(1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait, replies)
            await wait_all_tasks_blocked()
            with pytest.raises(RuntimeError, match="another task"):
                await replies.next()
            pending.deliver("a", 1)
    assert received == [1]
