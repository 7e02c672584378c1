"""The purge of an account deletes its streams side by side, and shares the lock with other requests."""

from types import SimpleNamespace

import pytest
import trio

from services.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX, Mode
from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode

COUNT = 10 * HOLDERS_MAX


class Assigner(StreamAssigner):
    """Each deletion takes one second. Every odd group belongs to account A."""

    def __init__(self, failing=None):
        accounts = [SimpleNamespace(name="B"), SimpleNamespace(name="A")]
        self.streams = {group: (accounts[group % 2], SimpleNamespace(group=group)) for group in range(2 * COUNT)}
        self.failing = failing
        super().__init__(None, None, None, SimpleNamespace(by_group=self.streams), None, None, None)

    async def delete(self, account, stream):
        await trio.sleep(1)
        if stream.group == self.failing:
            raise ApiError(ErrorCode.UNAVAILABLE)
        del self.streams[stream.group]


async def test_other_requests_wait_for_one_round_of_deletions(autojump_clock):
    assigner = Assigner()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(assigner.delete_all, "A")
        await trio.sleep(0.5)
        async with assigner.lock.hold(Mode.CREATE):
            assert trio.current_time() == 1
            del assigner.streams[2 * COUNT - 1]
    assert list(assigner.streams) == list(range(0, 2 * COUNT, 2))
    assert trio.current_time() == 10


async def test_failure_ends_the_purge_after_the_deletions_in_progress(autojump_clock):
    assigner = Assigner(failing=1)
    with pytest.raises(ApiError):
        await assigner.delete_all("A")
    assert trio.current_time() <= 2
    assert not assigner.streams.keys() & set(range(3, 2 * HOLDERS_MAX, 2))
