"""The requester, under both event loops."""

import anyio
import pytest

from natsfleet.shared.net.requester import Requester


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_replies_and_failures_reach_the_task_that_waits(loop):
    sent, received = [], []

    def publish(subject, payload, *, reply, headers):
        sent.append((subject, payload, reply, headers))

    async def answer(requester):
        await anyio.wait_all_tasks_blocked()
        requester.deliver("in.2", "for b")
        requester.deliver("in.1", "for a")
        await anyio.wait_all_tasks_blocked()
        requester.deliver("in.1", "last")
        for inbox in requester.inboxes:
            inbox.fail(ConnectionError("lost"))

    async def ask():
        requester = Requester(publish, prefix="in.", new_event=anyio.Event)
        with requester.send("a", b"1") as first, requester.send("b", b"2", headers=b"H") as second:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(answer, requester)
                received.extend([await first.next(), await first.next(), await second.next()])
            with pytest.raises(ConnectionError, match="lost"):
                await first.next()
        assert requester.inboxes == []

    anyio.run(ask, backend=loop)
    assert sent == [("a", b"1", "in.1", b""), ("b", b"2", "in.2", b"H")]
    assert received == ["for a", "last", "for b"]


def test_request_that_cannot_be_published_leaves_nothing_behind():
    def refuse(subject, payload, *, reply, headers):
        raise ConnectionError("closed")

    requester = Requester(refuse, prefix="in.", new_event=anyio.Event)
    with pytest.raises(ConnectionError), requester.send("a", b""):
        pass
    assert requester.inboxes == []
