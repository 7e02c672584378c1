"""A cluster and a snapshot of its disks never use the same owner ID, whenever the snapshot starts."""

import itertools
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.tiers.ownership import name_folder
from natsfleet.jetstream_node.tiers.stamps import StampKeeper
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.wire.stored_formats import TIERS_FORMAT
from tests.kit.eventually import eventually, pace

SETTLING_S = 200
INCARNATIONS = itertools.count(1)


class Bucket:
    """One process's view of the shared `objects`."""

    name = "cold"

    def __init__(self, objects):
        self.objects = objects
        self.is_reachable = True

    async def get_stamp(self, name):
        await self._travel()
        return self.objects.get(name)

    async def put_stamp(self, name, data):
        await self._travel()
        self.objects[name] = data

    async def _travel(self):
        await pace(0.1, why="the latency of a bucket")
        if not self.is_reachable:
            raise StorageError("no route", "unreachable")


class Process:
    """A run of a single node, from the disk of an `earlier` one. `used_ids` has each owner ID that it has had."""

    def __init__(self, nursery, earlier=None):
        self.bucket = Bucket(earlier.bucket.objects if earlier else {})
        self.machine = MetaStateMachine()
        self.machine.store_format = TIERS_FORMAT
        if earlier:
            self.machine.tier_owner = earlier.machine.tier_owner
        local = SimpleNamespace(node_id=1, incarnation=next(INCARNATIONS), store_id=5, tier_places={})
        nodes = SimpleNamespace(
            local=local, online_nodes=lambda: [local], update_local=vars(local).update, announce=lambda: None
        )
        leaders = SimpleNamespace(is_leader=lambda _: True)
        log = SimpleNamespace(info=print, warn=print)
        self.keeper = StampKeeper({"cold": self.bucket}, self, nodes, leaders, log, standalone=True)
        self.used_ids = set()
        self.scope = trio.CancelScope()
        nursery.start_soon(self._run)

    async def _run(self):
        with self.scope:
            await self.keeper.keep_renewing()

    async def commit(self, entry):
        self.machine.apply(self.machine.applied + 1, entry)
        self.used_ids |= {self.keeper.owner_id} - {0}

    async def wait_for_id(self):
        return await eventually(lambda: self.keeper.owner_id, within_s=SETTLING_S, poll_s=1)


def run(scenario):
    """Play a scenario that begins with a confirmed original."""

    async def play():
        async with trio.open_nursery() as nursery:
            original = Process(nursery)
            await scenario(nursery, original, await original.wait_for_id())
            nursery.cancel_scope.cancel()

    trio.run(play, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("delay_s", [0, 30, 58, 58.9, 59, 61])
def test_snapshot_of_a_running_cluster_never_gets_its_id(delay_s):
    async def scenario(nursery, original, owner_id):
        await pace(delay_s, why="the time since the last renewal")
        copy = Process(nursery, original)
        await pace(SETTLING_S, why="several renewals")
        assert original.used_ids == {owner_id}
        assert copy.used_ids and owner_id not in copy.used_ids

    run(scenario)


@pytest.mark.parametrize("lead_s", [0, 1, 80])
def test_of_two_starts_from_one_disk_neither_keeps_the_id(lead_s):
    async def scenario(nursery, original, owner_id):
        original.scope.cancel()
        snapshot = SimpleNamespace(bucket=original.bucket, machine=original.machine)
        first = Process(nursery, snapshot)
        await pace(lead_s, why="one starts earlier")
        second = Process(nursery, snapshot)
        await pace(SETTLING_S, why="several renewals")
        assert len({owner_id, *first.used_ids, *second.used_ids}) == 3
        assert owner_id not in first.used_ids | second.used_ids

    run(scenario)


def test_restarts_keep_the_id_also_during_the_wait():
    async def scenario(nursery, process, owner_id):
        for _ in range(3):
            process.scope.cancel()
            process = Process(nursery, process)
            await pace(20, why="a short run")
        assert await process.wait_for_id() == owner_id

    run(scenario)


def test_cluster_that_was_replaced_during_an_outage_changes_no_object():
    async def scenario(nursery, original, owner_id):
        name = f"{name_folder(owner_id)}/1/object"
        await original.keeper.check_owner(original.bucket, name)
        original.bucket.is_reachable = False
        assert await Process(nursery, original).wait_for_id() == owner_id
        original.bucket.is_reachable = True
        with pytest.raises(StorageError, match="does not own"):
            await original.keeper.check_owner(original.bucket, name)

    run(scenario)
