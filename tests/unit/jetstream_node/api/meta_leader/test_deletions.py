"""Deletions keep other accounts waiting only for their commits, and their own account until the replicas are gone."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.jetstream_node.api.meta_leader.account_purge import WAIT_S, AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX, Mode
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.signals import GroupSignals
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.shared.system.causes import find_error_cause
from natsfleet.shared.wire.jetstream_errors import ErrorCode

COUNT = 3 * HOLDERS_MAX


class Node:
    """Stands for the meta store, peers and log of a meta leader. Accounts A and B have `COUNT` streams."""

    def __init__(self, failing=""):
        self.failing, self.may_commit, self.may_remove = failing, trio.Event(), trio.Event()
        self.a, self.b = (Account(name, ord(name), is_system=False, limits=None) for name in "AB")
        self.machine, self.registry = MetaStateMachine(), Registry({each.number: each for each in (self.a, self.b)})
        self.signals = GroupSignals()
        self.apply(entries.Barrier(store_format=12))
        for account in "AB":
            for number in range(COUNT):
                self.add(account, f"S{number}")
        self.lines, self.offline, self.falls_silent = [], "", ""
        self.assigner = StreamAssigner(self, None, self, self.registry, None, None, self)
        self.purger = AccountPurger(self, self.assigner, self, self)
        self.creations = {}
        """For each account whose creation has got its locks, how many streams of A were gone by then."""

    def apply(self, entry):
        if change := self.machine.apply(self.machine.applied + 1, entry):
            self.registry.apply(change)
        self.registry.set_purges(self.machine.purges)
        self.signals.notify(0)

    def add(self, account, name, restorer=0):
        self.apply(entries.CreateStream(account, StreamConfig(name=name), "", restorer=restorer))

    def info(self, text, about=None):
        self.lines.append(f"INF {text}")

    def warn(self, text, about=None):
        self.lines.append(f"WRN {text}")
        self.signals.notify(0)

    def is_leader(self, group):
        return True

    def allow_all(self):
        self.may_commit.set()
        self.may_remove.set()

    async def commit(self, entry):
        await self.may_commit.wait()
        if entry == entries.DeleteStream("A", self.failing):
            raise ApiError(ErrorCode.UNAVAILABLE)
        self.apply(entry)

    async def wait_for(self, condition, *, timeout_s):
        await self.signals.wait_for(0, condition, timeout_s=timeout_s)

    async def wait_removed(self, group, hosts):
        await self.may_remove.wait()
        return set(hosts)

    async def name_silent_quorum(self, stream, *, heard):
        return self.falls_silent

    async def check_reachable(self, stream):
        if stream.config.name == self.offline:
            raise ApiError(ErrorCode.STREAM_OFFLINE)

    async def create(self, account):
        async with self.assigner.account_locks[account.name].hold(Mode.CREATE), self.assigner.lock.hold(Mode.CREATE):
            self.creations[account.name] = COUNT - len(self.a.streams)


@pytest.mark.parametrize(("is_purge", "at_once", "deleted"), [(False, 1, 1), (True, HOLDERS_MAX, COUNT)])
async def test_creation_waits_only_for_the_deletions_in_progress(nursery, is_purge, at_once, deleted):
    node = Node()
    nursery.start_soon(node.purger.run)
    async with trio.open_nursery() as requests:
        if is_purge:
            node.apply(entries.BeginPurge("A"))
            node.purger.resume()
        else:
            requests.start_soon(node.assigner.delete, node.a.streams["S0"].assignment)
        await wait_all_tasks_blocked()
        for account in (node.a, node.b):
            requests.start_soon(node.create, account)
        await wait_all_tasks_blocked()
        assert not node.creations
        node.may_commit.set()
        await wait_all_tasks_blocked()
        assert node.creations == {"B": at_once}
        node.may_remove.set()
    await wait_all_tasks_blocked()
    assert node.creations == {"A": at_once, "B": at_once}
    assert (len(node.a.streams), len(node.b.streams)) == (COUNT - deleted, COUNT)
    assert node.lines[-1:] == (['INF JetStream has purged account "A"'] if is_purge else [])


async def test_new_stream_of_the_same_name_is_not_deleted():
    node = Node()
    old = node.a.streams["S0"]
    node.apply(entries.DeleteStream("A", "S0"))
    node.add("A", "S0")
    assert not await node.assigner.delete(old.assignment)
    assert len(node.a.streams) == COUNT


async def test_slow_purge_is_answered_in_time_hides_its_streams_and_outlasts_a_failure(nursery, autojump_clock):
    node = Node(failing="S5")
    nursery.start_soon(node.purger.run)
    node.may_commit.set()
    await node.purger.purge("A")
    assert (trio.current_time(), len(node.a.streams)) == (WAIT_S, COUNT - HOLDERS_MAX)
    assert (node.a.stream_names(""), node.a.find_stream("S0")) == ([], None)
    assert len(node.b.stream_names("")) == COUNT
    node.may_remove.set()
    await node.wait_for(lambda: node.lines[-1].startswith("WRN"), timeout_s=60)
    assert "and the meta leader will continue it" in node.lines[-1] and "S5" in node.a.streams
    node.failing = ""
    await node.wait_for(lambda: not node.machine.purges, timeout_s=60)
    assert (list(node.a.streams), node.a.purged_below) == ([], 0)


async def test_purge_deletes_the_other_streams_while_it_waits_for_an_offline_one(nursery, autojump_clock):
    node = Node()
    node.offline = f"S{COUNT - 1}"
    node.allow_all()
    nursery.start_soon(node.purger.run)
    await node.purger.purge("A")
    assert (list(node.a.streams), list(node.machine.purges)) == ([node.offline], ["A"])
    node.offline = ""
    await node.wait_for(lambda: not node.machine.purges, timeout_s=60)
    assert not node.a.streams


async def test_deletion_that_its_host_may_have_missed_is_no_success():
    node = Node()
    node.falls_silent = "n3"
    node.allow_all()
    with pytest.raises(ApiError, match=r"the deletion is recorded, but nodes that do not answer \(n3\)"):
        await node.assigner.delete(node.a.streams["S0"].assignment)


async def test_snapshot_keeps_a_purge_until_its_completion():
    node, restarted = Node(), MetaStateMachine()
    node.apply(entries.BeginPurge("A"))
    below = node.machine.next_group
    node.apply(entries.CompletePurge("A", below - 1))
    restarted.restore(node.machine.snapshot())
    assert restarted.purges == {"A": below}
    node.apply(entries.CompletePurge("A", below))
    assert "purges" not in node.machine.snapshot()


async def test_no_stream_is_created_beside_those_of_a_purge(nursery, autojump_clock):
    node = Node()
    node.allow_all()
    node.apply(entries.BeginPurge("A"))
    await node.purger.wait_until_purged(node.b)
    refusal = f"the account is being purged and has {COUNT} stream"
    with pytest.raises(ApiError, match=refusal):
        await node.assigner.commit_create(node.a, entries.CreateStream("A", StreamConfig(name="NEW"), ""))
    assert trio.current_time() == 0
    with pytest.raises(ApiError, match=refusal) as raised:
        await node.purger.wait_until_purged(node.a)
    assert find_error_cause(raised.value.err_code, raised.value.description) == "client_error"
    assert trio.current_time() == WAIT_S
    nursery.start_soon(node.purger.run)
    node.purger.resume()
    await node.purger.wait_until_purged(node.a)
    assert not node.a.streams


async def test_deletion_shows_a_running_restore_why_it_fails():
    node = Node()
    node.allow_all()
    node.assigner.restoring.add(node.a.streams["S0"].group)
    await node.assigner.delete(node.a.streams["S0"].assignment)
    assert not node.assigner.restoring


async def test_interrupted_restore_is_deleted_with_a_warning_and_a_running_one_stays():
    node = Node()
    node.allow_all()
    for name in ("INTERRUPTED", "RUNNING"):
        node.add("A", name, restorer=1)
    node.assigner.restoring.add(node.a.streams["RUNNING"].group)
    await node.assigner.abort_stale_restores()
    assert list(node.a.streams)[COUNT:] == ["RUNNING"]
    assert node.lines == ["WRN JetStream has deleted stream 'A > INTERRUPTED', whose restore was interrupted"]
