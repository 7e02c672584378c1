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
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.entries import SetTierOwner, TierNode, TierOwner
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.tiers import ownership
from natsfleet.jetstream_node.tiers.ownership import Stamp
from natsfleet.jetstream_node.tiers.tier import Tier
from natsfleet.shared.config.options.node import FleetOptions
from natsfleet.shared.engine.operations import META
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.stored_formats import TIERS_FORMAT

TICK_S: Final = 1.0
RETRY_S_MAX: Final = 8.0
CATCH_UP_S: Final = 5.0
"""How long a node waits for the meta entry of a stamp that is newer than its state."""
_CATCH_UP_POLL_S: Final = 0.05
_CLAIM_INTERVALS: Final = 1.5
_TOKEN_BITS: Final = 62
_SECOND_NS: Final = 10**9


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
        self._has_failed = False
        """The last renewal has missed a tier."""
        self._claimed_s: dict[str, float] = {}
        """Since when this leader has found the present claim in each tier."""
        self.interval_ns = FleetOptions().tier_stamp_interval_ns
        """How often the stamp is renewed and read while all is well."""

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

    async def check_owner(self, tier: Tier, name: str) -> None:
        """Raise StorageError unless this process may write or delete an object now.

        A copy may have taken the owner ID while this cluster was paused or could not reach the tier.
        """
        owner_id = self.owner_id
        stamp = await self._read(tier, owner_id)
        with trio.move_on_after(CATCH_UP_S):
            while self.owner_id == owner_id and name.startswith(f"{ownership.name_folder(owner_id)}/"):
                if not ownership.is_displaced_by(stamp, self._meta.machine.tier_owner, is_running=True):
                    return
                await trio.sleep(_CATCH_UP_POLL_S)
        raise StorageError(f"this cluster does not own {name} at present", "passing")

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
                if self._meta.machine.tier_owner.id != owner_id or waited_s >= self.interval_ns / _SECOND_NS:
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
                self._claimed_s.clear()
                continue
            waited_s = trio.current_time() - tried_s
            if not self._is_urgent():
                retry_s = TICK_S
                if waited_s < min(self.interval_ns, self._meta.machine.tier_owner.interval_ns) / _SECOND_NS:
                    continue
            elif waited_s < retry_s - TICK_S:
                continue
            tried_s = trio.current_time()
            retry_s = min(2 * retry_s, RETRY_S_MAX)
            self._has_failed = False
            with suppress(ApiError):  # Another node has become the leader.
                await self._renew()
            if self._meta.machine.tier_owner.is_claim and not self._has_failed:
                retry_s = TICK_S

    def _list_online(self) -> list[TierNode]:
        return [
            TierNode(node.node_id, node.incarnation, node.store_id)
            for node in self._nodes.online_nodes()
            if node.store_id
        ]

    def _is_urgent(self) -> bool:
        if self._has_failed or self._meta.machine.tier_owner.is_claim:
            return True
        if not set(self._list_online()) <= set(self._meta.machine.tier_owner.nodes):
            return True
        return not all(self._nodes.local.tier_places.get(name) for name in self._tiers)

    async def _renew(self) -> None:
        before = self._meta.machine.tier_owner
        started_s = trio.current_time()
        stamps = await self._read_all(before.id)
        if not stamps or not self._nodes.local.store_id:
            return
        has_stood = self._watch_claim(before, stamps, read_s=started_s)
        after = self._choose(before, stamps.values(), has_stood=has_stood)
        if after is None:
            return
        if after.id != before.id:
            await self._spoil_claims(before, stamps)
        if after != before:
            self._claimed_s.clear()
            await self._meta.commit(SetTierOwner(after))
            if self._meta.machine.tier_owner != after:
                return  # This node had not applied the entries of an earlier leader.
            self._log_change(before, after)
        async with trio.open_nursery() as nursery:
            for name, stamp in stamps.items():
                if not ownership.is_own(stamp, after):
                    place = stamp.place if stamp and after.id == before.id else after.token
                    nursery.start_soon(self._write, self._tiers[name], after, place)

    async def _read_all(self, owner_id: int) -> dict[str, Stamp | None]:
        """Return the stamps of the tiers that answer."""
        stamps = dict[str, Stamp | None]()

        async def read(tier: Tier) -> None:
            try:
                stamps[tier.name] = await self._read(tier, owner_id)
            except StorageError:
                self._has_failed = True

        async with trio.open_nursery() as nursery:
            for tier in self._tiers.values():
                nursery.start_soon(read, tier)
        return stamps

    def _watch_claim(self, owner: TierOwner, stamps: Mapping[str, Stamp | None], *, read_s: float) -> bool:
        """Return whether the claim has stood for long enough in a tier, whose stamp was asked for at `read_s`."""
        has_stood = False
        for name, stamp in stamps.items():
            if owner.is_claim and ownership.is_own(stamp, owner):
                since_s = self._claimed_s.setdefault(name, trio.current_time())
                has_stood = has_stood or read_s - since_s >= _find_claim_s(owner)
            else:
                self._claimed_s.pop(name, None)
        return has_stood

    def _choose(self, owner: TierOwner, stamps: Iterable[Stamp | None], *, has_stood: bool) -> TierOwner | None:
        """Return the next generation, or the same one while its claim has to stand.

        Return None while too few nodes have been heard to tell a copy from a cluster with one new disk.
        """
        online = self._list_online()
        members = self._meta.machine.nodes
        token = random.getrandbits(_TOKEN_BITS) + 1
        is_running = ownership.has_running_process(owner, online)
        if not owner.id or any(ownership.is_displaced_by(stamp, owner, is_running=is_running) for stamp in stamps):
            after = ownership.replace_owner(owner, online, token=token)
        elif not ownership.has_original_store(owner, online):
            if not self._standalone and 2 * len(online) <= len(members):
                return None
            after = ownership.replace_owner(owner, online, token=token)
        elif not is_running:
            return ownership.claim(owner, online, members=members, token=token)
        elif owner.is_claim and not has_stood:
            return owner
        else:
            after = ownership.confirm(owner, online, members=members, token=token)
        return replace(after, interval_ns=self.interval_ns)

    async def _spoil_claims(self, owner: TierOwner, stamps: Mapping[str, Stamp | None]) -> None:
        """Before this cluster leaves an owner ID, make a cluster that claims it leave too. Either may be the original."""
        if not ownership.has_original_store(owner, self._list_online()):
            return
        for name, stamp in stamps.items():
            if stamp is not None and stamp.is_claim and ownership.is_foreign(stamp, owner):
                spoiled = Stamp(stamp.place, stamp.generation + 1, random.getrandbits(_TOKEN_BITS) + 1)
                with suppress(StorageError):
                    await self._tiers[name].put_stamp(ownership.name_stamp(owner.id), spoiled.encode())

    def _log_change(self, before: TierOwner, after: TierOwner) -> None:
        if after.is_claim:
            self._log.info(
                f"JetStream: uploads to the tiers and deletes there wait for {_find_claim_s(after):.0f} s, "
                "in which a cluster that these stores were copied from would renew its stamp"
            )
        elif before.id not in (0, after.id):
            self._log.warn(
                "JetStream: these stores are a copy, or a copy of them has used the tiers. The streams copy their "
                f"objects to the folder {ownership.name_folder(after.id)} of each tier, and leave the folder "
                f"{ownership.name_folder(before.id)} as it is"
            )

    async def _write(self, tier: Tier, owner: TierOwner, place: int) -> None:
        stamp = Stamp(place, owner.generation, owner.token, owner.is_claim)
        try:
            await tier.put_stamp(ownership.name_stamp(owner.id), stamp.encode())
        except StorageError:
            self._has_failed = True
        else:
            self._announce(tier, place)


def _find_claim_s(owner: TierOwner) -> float:
    """Return how long a claim must stand. The margin covers the requests of a renewal, and a change of leader."""
    return _CLAIM_INTERVALS * owner.interval_ns / _SECOND_NS + 2 * TICK_S
