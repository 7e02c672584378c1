"""Deletes the objects that the engine cannot know of: those of deleted streams, and uploads that arrived too late.

It looks only into the folder of this cluster's owner ID.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.tiers.ownership import name_folder, parse_group
from natsfleet.jetstream_node.tiers.stamps import StampKeeper
from natsfleet.jetstream_node.tiers.tier import NODE, Tier
from natsfleet.shared.engine.operations import META, FindOrphans
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.process.ticks import wait_for_tick

TICK_S: Final = 1.0
INTERVAL_S: Final = 3600.0
"""How often each node looks at the folders of the streams that it leads."""
REPEAT_S: Final = 30.0
"""A pass is repeated after this time if it has failed, or if a deletion caused it, which an upload may outlast."""
DELETES_MAX: Final = 8
NAMES_PER_STEP: Final = 1000
_UNFINISHED_SUFFIX: Final = ".new"
"""A node that crashes during a put leaves such a file in a directory."""


def _count_deletions(machine: MetaStateMachine) -> int:
    """Return a number that grows whenever a stream is deleted."""
    return machine.next_group - len(machine.by_group)


class Collector:
    """Collects in one tier. The meta leader removes deleted streams, and each stream's leader its late uploads."""

    def __init__(
        self, tier: Tier, store: WorkerClient, machine: MetaStateMachine, leaders: LeaderTracker, stamps: StampKeeper
    ) -> None:
        self._tier = tier
        self._store = store
        self._machine = machine
        self._leaders = leaders
        self._stamps = stamps

    async def run(self) -> None:
        """Collect until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_removing_streams)
            nursery.start_soon(self._keep_removing_orphans)

    async def _keep_removing_streams(self) -> None:
        seen_deletions = -1
        due_s = math.inf
        while True:
            await wait_for_tick(TICK_S)
            if not self._leaders.is_leader(META) or not self._stamps.owner_id:
                seen_deletions = -1
                continue
            has_deletions = _count_deletions(self._machine) != seen_deletions
            if not has_deletions and trio.current_time() < due_s:
                continue
            seen_deletions = _count_deletions(self._machine)
            try:
                has_removed = await self._remove_streams(self._stamps.owner_id)
            except StorageError:
                due_s = trio.current_time() + REPEAT_S
            else:
                due_s = trio.current_time() + (REPEAT_S if has_deletions or has_removed else INTERVAL_S)

    async def _remove_streams(self, owner_id: int) -> bool:
        """Return whether there was an object to delete."""
        has_removed = False
        for folder in await self._list_folders(owner_id):
            group = parse_group(folder)
            if group is not None and self._machine.was_deleted(group):
                names = await self._tier.list_objects(folder)
                await self._delete(names, owner_id=owner_id)
                await self._tier.remove_folder(folder)
                has_removed = has_removed or bool(names)
        return has_removed

    async def _keep_removing_orphans(self) -> None:
        pause_s = REPEAT_S
        while True:
            await trio.sleep(pause_s)
            pause_s = REPEAT_S
            if owner_id := self._stamps.owner_id:
                try:
                    await self._remove_orphans(owner_id)
                except StorageError:
                    continue
                pause_s = INTERVAL_S

    async def _remove_orphans(self, owner_id: int) -> None:
        for folder in await self._list_folders(owner_id):
            group = parse_group(folder)
            if group not in self._machine.by_group or not self._leaders.is_leader(group):
                continue
            names = await self._tier.list_objects(folder)
            for start in range(0, len(names), NAMES_PER_STEP):
                orphans = await self._find_orphans(group, names[start : start + NAMES_PER_STEP])
                await self._delete(orphans, owner_id=owner_id)

    async def _find_orphans(self, group: int, names: Sequence[str]) -> list[str]:
        objects = [name.removesuffix(_UNFINISHED_SUFFIX) for name in names]
        try:
            orphans = set(await self._store.operate(FindOrphans(group=group, names=objects)))
        except ApiError:
            return []  # The replica has left this node.
        return [name for name in names if name.removesuffix(_UNFINISHED_SUFFIX) in orphans]

    async def _list_folders(self, owner_id: int) -> list[str]:
        root = name_folder(owner_id)
        return [f"{root}/{folder}" for folder in await self._tier.list_folders(root)]

    async def _delete(self, names: Sequence[str], *, owner_id: int) -> None:
        """Raise the first StorageError. Stop if the objects turn out to be another cluster's."""
        remaining = iter(names)
        errors = list[StorageError]()

        async def work() -> None:
            for name in remaining:
                if errors or self._stamps.owner_id != owner_id:
                    return
                try:
                    await self._tier.delete(name, account=NODE, check=self._stamps.check_owner)
                except StorageError as error:
                    errors.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(min(len(names), DELETES_MAX)):
                nursery.start_soon(work)
        if errors:
            raise errors[0]
