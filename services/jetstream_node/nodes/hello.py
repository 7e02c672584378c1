"""What a node that keeps streams says of itself to the others, about every second and when it changes. Pure."""

from __future__ import annotations

import hashlib
import json
from typing import Any, Final

from msgspec import Struct

from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL
from services.shared.wire.json_text import compact

_NUMBER_BYTES: Final = 4


class Hello(Struct, frozen=True, kw_only=True):
    """One node. `life` changes when its log was lost or damaged, `start` with each start of its process.

    `follows` is whom it promised to follow in founding, `knows` whether it belongs to the group of all nodes, and `leader`
    who leads that; 0 is nobody. `leaves`: it says good-bye. `has_data`: its meta group, `meta_id`, has held a stream.
    """

    number: int
    life: int
    start: int
    name: str
    server_id: str
    cluster: str
    domain: str
    tags: tuple[str, ...]
    memory_bytes: int
    file_bytes: int
    follows: int = 0
    knows: bool = False
    leader: int = 0
    leaves: bool = False
    meta_id: int = 0
    has_data: bool = False
    protocol: int = CLUSTER_PROTOCOL
    store_format_max: int = 1

    @property
    def peer(self) -> tuple[int, int]:
        """What it is called in groups that are made now."""
        return self.number, self.life

    def text(self) -> bytes:
        """For the others."""
        return compact({name: getattr(self, name) for name in _MEMBERS})


_MEMBERS: Final = Hello.__struct_fields__
_TYPES: Final[dict[str, type]] = {
    "name": str, "server_id": str, "cluster": str, "domain": str, "tags": list, "knows": bool, "leaves": bool,
    "has_data": bool,
}  # fmt: skip
"""Of members that are no number."""


def read_hello(text: bytes) -> Hello | None:
    """What a node said; None for what no node says.

    While a cluster is upgraded, nodes of other releases may say more than this one knows, or less.
    """
    try:
        given: Any = json.loads(text)
    except (ValueError, RecursionError):
        return None
    if not isinstance(given, dict):
        return None
    known = {name: given[name] for name in _MEMBERS if name in given}
    if any(type(value) is not _TYPES.get(name, int) for name, value in known.items()):
        return None
    if not all(isinstance(tag, str) for tag in known.get("tags", ())):
        return None
    try:
        hello = Hello(**known | {"tags": tuple(known.get("tags", ()))})
    except TypeError:
        return None  # what every release says is missing
    return hello if hello.number > 0 else None


def number_of(name: str) -> int:
    """The number of a node that starts for the first time: the same name has the same one, 0 nobody."""
    digest = hashlib.sha256(name.encode()).digest()
    return int.from_bytes(digest[:_NUMBER_BYTES]) or 1
