"""Writes the owner's stamp to each tier on the meta leader, and reads it on every node. `ownership` has the rules.

The reads also show whether an idle tier is up, and whether the nodes share it.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.entries import SetTierOwner, TierNode, TierOwner
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.tiers import ownership
from natsfleet.jetstream_node.tiers.ownership import Stamp
from natsfleet.jetstream_node.tiers.tier import Tier
from natsfleet.shared.engine.operations import META
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.stored_formats import TIERS_FORMAT

TICK_S: Final = 1.0
INTERVAL_S: Final = 60.0
"""How often the stamp is renewed and read while all is well."""
RETRY_S_MAX: Final = 8.0
_TOKEN_BITS: Final = 62


class StampKeeper:
    """`tiers` has the tiers of this node, to which a reload can add."""

    def __init__(
        self,
        tiers: Mapping[str, Tier],
        meta: MetaStore,
        nodes: Membership,
        leaders: LeaderTracker,
        log: Logger,
        *,
        standalone: bool,
    ) -> None:
        self._tiers = tiers
        self._meta = meta
        self._nodes = nodes
        self._leaders = leaders
        self._log = log
        self._standalone = standalone

    @property
    def owner_id(self) -> int:
        """The ID under which this process may write and delete, or 0."""
        local = self._nodes.local
        owner = self._meta.machine.tier_owner
        return ownership.find_confirmed_id(owner, node_id=local.node_id, incarnation=local.incarnation)

    def find_obstacle(self, tier: str, hosts: Iterable[int]) -> str:
        """Return why a stream on these hosts must not upload to a tier, or an empty string.

        Each host frees its messages after an upload, so each must be able to read what this node writes.
        """
        local = self._nodes.local
        place = local.tier_places.get(tier)
        if not place:
            return f'{local.name} has not reached the tier "{tier}" yet'
        for node in self._nodes.online_nodes():
            if node.node_id in hosts and node.tier_places.get(tier) != place:
                return f'{node.name} does not see the same tier "{tier}" as {local.name}'
        return ""

    # Reading.

    async def keep_reading(self, tier: Tier) -> None:
        """Read a tier's stamp until cancelled, and announce its place."""
        retry_s = TICK_S
        while True:
            owner_id = self._meta.machine.tier_owner.id
            started_s = trio.current_time()
            has_answered = False
            with suppress(StorageError):
                stamp = await self._read(tier, owner_id)
                has_answered = True
                self._announce(tier, stamp.place if stamp else 0)
            while True:
                await wait_for_tick(TICK_S)
                waited_s = trio.current_time() - started_s
                if self._meta.machine.tier_owner.id != owner_id or waited_s >= INTERVAL_S:
                    retry_s = TICK_S
                    break
                if waited_s >= retry_s - TICK_S and not (has_answered and self._is_settled(tier, owner_id)):
                    retry_s = min(2 * retry_s, RETRY_S_MAX)
                    break

    def _is_settled(self, tier: Tier, owner_id: int) -> bool:
        trouble = tier.health.find_trouble(trio.current_time())
        if trouble is not None and trouble.kind == "down":
            return False
        place = self._nodes.local.tier_places.get(tier.name, 0)
        others = {node.tier_places.get(tier.name, 0) for node in self._nodes.online_nodes()}
        return not owner_id or (place != 0 and others <= {place, 0})

    async def _read(self, tier: Tier, owner_id: int) -> Stamp | None:
        return ownership.decode_stamp(await tier.get_stamp(ownership.name_stamp(owner_id)))

    def _announce(self, tier: Tier, place: int) -> None:
        places = self._nodes.local.tier_places
        if places.get(tier.name, 0) != place:
            self._nodes.update_local(tier_places=places | {tier.name: place})
            self._nodes.announce()

    # Writing.

    async def keep_renewing(self) -> None:
        """Confirm the running nodes until cancelled, while this node is the meta leader."""
        tried_s = -math.inf
        retry_s = TICK_S
        while True:
            await wait_for_tick(TICK_S)
            if not self._leaders.is_leader(META) or self._meta.machine.store_format < TIERS_FORMAT:
                continue
            waited_s = trio.current_time() - tried_s
            if not self._is_urgent():
                retry_s = TICK_S
                if waited_s < INTERVAL_S:
                    continue
            elif waited_s < retry_s - TICK_S:
                continue
            tried_s = trio.current_time()
            retry_s = min(2 * retry_s, RETRY_S_MAX)
            with suppress(ApiError):  # Another node has become the leader.
                await self._renew()

    def _list_online(self) -> list[TierNode]:
        return [
            TierNode(node.node_id, node.incarnation, node.store_id)
            for node in self._nodes.online_nodes()
            if node.store_id
        ]

    def _is_urgent(self) -> bool:
        if not set(self._list_online()) <= set(self._meta.machine.tier_owner.nodes):
            return True
        return not all(self._nodes.local.tier_places.get(name) for name in self._tiers)

    async def _renew(self) -> None:
        before = self._meta.machine.tier_owner
        stamps = dict[str, Stamp | None]()

        async def read(tier: Tier) -> None:
            with suppress(StorageError):
                stamps[tier.name] = await self._read(tier, before.id)

        async with trio.open_nursery() as nursery:
            for tier in self._tiers.values():
                nursery.start_soon(read, tier)
        after = self._choose(before, stamps.values()) if stamps else None
        if after is None:
            return
        await self._meta.commit(SetTierOwner(after))
        if self._meta.machine.tier_owner != after:
            return  # This node had not applied the entries of an earlier leader.
        if before.id not in (0, after.id):
            self._log.warn(
                "JetStream: these stores are a copy, or a copy of them has used the tiers. The streams copy their "
                f"objects to the folder {ownership.name_folder(after.id)} of each tier, and leave the folder "
                f"{ownership.name_folder(before.id)} as it is"
            )
        async with trio.open_nursery() as nursery:
            for name, stamp in stamps.items():
                place = stamp.place if stamp and after.id == before.id else after.token
                nursery.start_soon(self._write, self._tiers[name], after, place)

    def _choose(self, owner: TierOwner, stamps: Iterable[Stamp | None]) -> TierOwner | None:
        """Return None while too few nodes have been heard to tell a copy from a cluster with one new disk."""
        online = self._list_online()
        members = self._meta.machine.nodes
        token = random.getrandbits(_TOKEN_BITS) + 1
        if not self._nodes.local.store_id:
            return None
        if not owner.id or any(stamp and ownership.is_foreign(stamp, owner) for stamp in stamps):
            return ownership.replace_owner(owner, online, token=token)
        if ownership.has_original_store(owner, online):
            return ownership.confirm(owner, online, members=members, token=token)
        if self._standalone or 2 * len(online) > len(members):
            return ownership.replace_owner(owner, online, token=token)
        return None

    async def _write(self, tier: Tier, owner: TierOwner, place: int) -> None:
        with suppress(StorageError):
            await tier.put_stamp(ownership.name_stamp(owner.id), Stamp(place, owner.generation, owner.token).encode())
            self._announce(tier, place)
