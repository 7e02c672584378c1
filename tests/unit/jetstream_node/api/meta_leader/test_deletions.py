"""Deletions keep other accounts waiting only for their commits, and their own account until the replicas are gone."""

from types import SimpleNamespace

import pytest
import trio

from services.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX, Mode
from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode

COUNT = 10 * HOLDERS_MAX
COMMIT_S, REMOVAL_S = 1, 3


class Node:
    """Stands for the meta store, the registry and the peers of a meta leader. Accounts A and B have `COUNT` streams."""

    def __init__(self, failing=""):
        self.failing = failing
        self.a, self.b = (SimpleNamespace(name=name, number=name, streams={}) for name in "AB")
        self.by_group = {}
        for account in (self.a, self.b):
            for number in range(COUNT):
                self.add(account, f"S{number}", group=len(self.by_group))
        self.assigner = StreamAssigner(self, None, self, self, None, None, None)

    def add(self, account, name, *, group):
        account.streams[name] = SimpleNamespace(name=name, group=group, assignment=SimpleNamespace(hosts=(1,)))
        self.by_group[group] = account, account.streams[name]

    def remove(self, name):
        del self.by_group[self.a.streams.pop(name).group]

    async def commit(self, entry):
        await trio.sleep(COMMIT_S)
        if entry.name == self.failing:
            raise ApiError(ErrorCode.UNAVAILABLE)
        self.remove(entry.name)

    async def wait_removed(self, group, hosts):
        await trio.sleep(REMOVAL_S)

    async def time_creation(self, account):
        """Return when a creation that arrives during the first commit gets its locks."""
        await trio.sleep(COMMIT_S / 2)
        async with self.assigner.account_locks[account.number].hold(Mode.CREATE), self.assigner.lock.hold(Mode.CREATE):
            return trio.current_time()


@pytest.mark.parametrize("is_purge", [False, True])
@pytest.mark.parametrize(("creator", "expected_s"), [("b", COMMIT_S), ("a", COMMIT_S + REMOVAL_S)])
async def test_creation_waits_for_the_deletions_in_progress(autojump_clock, is_purge, creator, expected_s):
    node = Node()
    async with trio.open_nursery() as nursery:
        if is_purge:
            nursery.start_soon(node.assigner.delete_all, "A")
        else:
            nursery.start_soon(node.assigner.delete, node.a, node.a.streams["S0"])
        assert await node.time_creation(getattr(node, creator)) == expected_s
    assert (len(node.a.streams), len(node.b.streams)) == (0 if is_purge else COUNT - 1, COUNT)
    assert trio.current_time() == (10 if is_purge else 1) * (COMMIT_S + REMOVAL_S)


async def test_new_stream_of_the_same_name_is_not_deleted(autojump_clock):
    node = Node()
    old = node.a.streams["S0"]
    node.remove("S0")
    node.add(node.a, "S0", group=2 * COUNT)
    assert not await node.assigner.delete(node.a, old)
    assert len(node.a.streams) == COUNT


async def test_failure_ends_a_purge_after_the_deletions_in_progress(autojump_clock):
    node = Node(failing="S0")
    with pytest.raises(ApiError):
        await node.assigner.delete_all("A")
    assert list(node.a.streams) == ["S0", *(f"S{number}" for number in range(HOLDERS_MAX, COUNT))]
