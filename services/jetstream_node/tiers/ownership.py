"""Decides under which owner ID a cluster writes and deletes objects, so that a copy of its disks leaves them alone.

The owner is in the meta state, and a copy has the same one at first. No process uses it before the meta leader has
confirmed that process. The leader draws a new owner instead if it finds either sign of a copy:

- No node has the store ID with which it was confirmed before. A copy of a store's files has another one.
- A tier has a stamp that this meta state has not written. The leader renews the stamp with each confirmation, so a
  snapshot of a disk falls behind its original.

A snapshot that starts before the next renewal shows neither sign. So once all confirmed processes have ended, the new
ones only *claim* the owner. They may use it after their stamp has stood in a tier for longer than a renewal takes.

See `docs/reference/tiers.md#copies-of-a-cluster`.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.jetstream_node.meta.entries import TierNode, TierOwner

_STAMP: Final = re.compile(rb"natsfleet tier 1\nplace (\d{1,19})\ngeneration (\d{1,19})\ntoken (\d{1,19})\n(claim\n)?")


class Stamp(NamedTuple):
    """`place` stays as the first writer has drawn it, so nodes that read the same number share the storage."""

    place: int
    generation: int
    token: int
    is_claim: bool = False

    def encode(self) -> bytes:
        """Without the checksum, one wrong digit would look like the stamp of another cluster."""
        fields = b"natsfleet tier 1\nplace %d\ngeneration %d\ntoken %d\n" % (self.place, self.generation, self.token)
        if self.is_claim:
            fields += b"claim\n"
        return fields + b"crc32 %08x\n" % zlib.crc32(fields)


def decode_stamp(data: bytes | None) -> Stamp | None:
    """Return None for a stamp that is missing or damaged. The next confirmation replaces it."""
    found = _STAMP.match(data or b"")
    if found is None:
        return None
    stamp = Stamp(int(found[1]), int(found[2]), int(found[3]), bool(found[4]))
    return stamp if stamp.encode() == data else None


def name_folder(owner_id: int) -> str:
    return f"{owner_id:016x}"


def name_stamp(owner_id: int) -> str:
    return f"{name_folder(owner_id)}/stamp"


def parse_group(name: str) -> int | None:
    """Return the group of an object, or of a folder below that of an owner."""
    text = name.partition("/")[2].partition("/")[0]
    return int(text) if text.isascii() and text.isdecimal() else None


def find_confirmed_id(owner: TierOwner, *, node_id: int, incarnation: int) -> int:
    """Return the owner ID that a process may use, or 0."""
    is_confirmed = any(node.node_id == node_id and node.incarnation == incarnation for node in owner.nodes)
    return owner.id if is_confirmed and not owner.is_claim else 0


def has_running_process(owner: TierOwner, online: Iterable[TierNode]) -> bool:
    """Return whether some process of this generation still runs. A copy of the disks has none."""
    return not set(owner.nodes).isdisjoint(online)


def has_original_store(owner: TierOwner, online: Iterable[TierNode]) -> bool:
    """Return whether some node still has the store with which it was confirmed."""
    store_ids = {node.node_id: node.store_id for node in owner.nodes}
    return any(store_ids.get(node.node_id) == node.store_id for node in online)


def is_foreign(stamp: Stamp, owner: TierOwner) -> bool:
    """Return whether another cluster with this owner ID has written the stamp. An older one says nothing."""
    if stamp.generation == owner.generation:
        return stamp.token != owner.token
    return stamp.generation > owner.generation


def is_displaced_by(stamp: Stamp | None, owner: TierOwner, *, is_running: bool) -> bool:
    """Return whether a stamp costs this cluster its owner ID. A running cluster that has the ID overrules a claim."""
    if stamp is None or not is_foreign(stamp, owner):
        return False
    return not stamp.is_claim or owner.is_claim or not is_running


def is_own(stamp: Stamp | None, owner: TierOwner) -> bool:
    return stamp is not None and (stamp.generation, stamp.token) == (owner.generation, owner.token)


def claim(owner: TierOwner, online: Sequence[TierNode], *, members: Iterable[int], token: int) -> TierOwner:
    """Return the next generation as a claim. It keeps the interval, at which an original would go on renewing."""
    confirmed = confirm(owner, online, members=members, token=token)
    return replace(confirmed, interval_ns=owner.interval_ns, is_claim=True)


def confirm(owner: TierOwner, online: Sequence[TierNode], *, members: Iterable[int], token: int) -> TierOwner:
    """Return the next generation of the same owner. It keeps the members that are away."""
    away = set(members) - {node.node_id for node in online}
    nodes = (*online, *(node for node in owner.nodes if node.node_id in away))
    return TierOwner(id=owner.id, generation=owner.generation + 1, token=token, nodes=nodes)


def replace_owner(owner: TierOwner, online: Sequence[TierNode], *, token: int) -> TierOwner:
    """Return a new owner, whose ID is the random `token`."""
    return TierOwner(id=token, generation=owner.generation + 1, token=token, nodes=tuple(online))
