"""Deletions keep other accounts waiting only for their commits, and their own account until the replicas are gone."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from services.jetstream_node.api.meta_leader.account_purge import delete_streams_of
from services.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX, Mode
from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode

COUNT = 3 * HOLDERS_MAX


class Node:
    """Stands for the meta store, registry, peers and log of a meta leader. Accounts A and B have `COUNT` streams."""

    def __init__(self, failing=""):
        self.failing, self.may_commit, self.may_remove = failing, trio.Event(), trio.Event()
        self.a, self.b = (SimpleNamespace(name=name, number=name, streams={}) for name in "AB")
        self.by_group = {}
        for account in (self.a, self.b):
            for number in range(COUNT):
                self.add(account, f"S{number}", group=len(self.by_group))
        self.lines = []
        self.assigner = StreamAssigner(self, None, self, self, None, None, self)
        self.creations = {}
        """For each account whose creation has got its locks, how many streams of A were gone by then."""

    def add(self, account, name, *, group):
        assignment = SimpleNamespace(hosts=(1,), restorer=0)
        account.streams[name] = SimpleNamespace(name=name, group=group, assignment=assignment)
        self.by_group[group] = account, account.streams[name]

    def info(self, text, about=None):
        self.lines.append(f"INF {text}")

    def warn(self, text, about=None):
        self.lines.append(f"WRN {text}")

    def remove(self, name):
        del self.by_group[self.a.streams.pop(name).group]

    async def commit(self, entry):
        await self.may_commit.wait()
        if entry.name == self.failing:
            raise ApiError(ErrorCode.UNAVAILABLE)
        self.remove(entry.name)

    async def wait_removed(self, group, hosts):
        await self.may_remove.wait()

    async def create(self, account):
        async with self.assigner.account_locks[account.number].hold(Mode.CREATE), self.assigner.lock.hold(Mode.CREATE):
            self.creations[account.name] = COUNT - len(self.a.streams)


@pytest.mark.parametrize(("is_purge", "at_once", "deleted"), [(False, 1, 1), (True, HOLDERS_MAX, COUNT)])
async def test_creation_waits_only_for_the_deletions_in_progress(is_purge, at_once, deleted):
    node = Node()
    async with trio.open_nursery() as nursery:
        if is_purge:
            nursery.start_soon(delete_streams_of, "A", node, node.assigner, node)
        else:
            nursery.start_soon(node.assigner.delete, node.a, node.a.streams["S0"])
        await wait_all_tasks_blocked()
        for account in (node.a, node.b):
            nursery.start_soon(node.create, account)
        await wait_all_tasks_blocked()
        assert not node.creations
        node.may_commit.set()
        await wait_all_tasks_blocked()
        assert node.creations == {"B": at_once}
        node.may_remove.set()
    assert node.creations == {"A": at_once, "B": at_once}
    assert (len(node.a.streams), len(node.b.streams)) == (COUNT - deleted, COUNT)
    assert node.lines[-1:] == (['INF JetStream has purged account "A"'] if is_purge else [])


async def test_new_stream_of_the_same_name_is_not_deleted():
    node = Node()
    old = node.a.streams["S0"]
    node.remove("S0")
    node.add(node.a, "S0", group=2 * COUNT)
    assert not await node.assigner.delete(node.a, old)
    assert len(node.a.streams) == COUNT


async def test_failure_ends_a_purge_after_the_deletions_in_progress():
    node = Node(failing=f"S{COUNT - 1}")
    node.may_commit.set()
    node.may_remove.set()
    outcome = f"has stopped after {HOLDERS_MAX - 1} of {COUNT} stream"
    with pytest.raises(ApiError, match=outcome) as raised:
        await delete_streams_of("A", node, node.assigner, node)
    assert (raised.value.err_code, len(node.a.streams)) == (ErrorCode.UNAVAILABLE, COUNT - (HOLDERS_MAX - 1))
    assert node.lines[-1].startswith(f'WRN The purge of account "A" {outcome}')


async def test_deletion_shows_a_running_restore_why_it_fails():
    node = Node()
    node.may_commit.set()
    node.may_remove.set()
    node.assigner.restoring.add(node.a.streams["S0"].group)
    await node.assigner.delete(node.a, node.a.streams["S0"])
    assert not node.assigner.restoring


async def test_interrupted_restore_is_deleted_with_a_warning_and_a_running_one_stays():
    node = Node()
    node.may_commit.set()
    node.may_remove.set()
    interrupted, running = node.a.streams["S0"], node.a.streams["S1"]
    interrupted.assignment.restorer = running.assignment.restorer = 1
    node.assigner.restoring.add(running.group)
    await node.assigner.abort_stale_restores()
    assert list(node.a.streams) == [f"S{number}" for number in range(1, COUNT)]
    assert node.lines == ["WRN JetStream has deleted stream 'A > S0', whose restore was interrupted"]
