"""Requests that come while the lead passes from one node to another (ADR-0022). Pure.

Each node leaves a request to the one that it believes to lead. While that changes, the former leader may leave a request to
its heir, and the heir, which has not noticed yet, to the former leader. So the former leader tells its heir what it left to
it, and the heir takes that up if it has left it, too. Either may come first.
"""

from __future__ import annotations

import json
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

from services.jetstream_node.leaders_loop import Heir
from services.shared.wire.json_text import compact

KEPT_NS: Final = 5_000_000_000
"""Clients wait for 5 s."""
KEPT_MAX: Final = 1024
KEPT_BYTES_MAX: Final = 16 << 10
"""Larger requests are not kept."""

Request = TypeVar("Request")


class Key(Struct, frozen=True):
    """Which request, among those of a few seconds. Clients give each one a reply subject of its own."""

    account: str
    subject: str
    reply: str


class LeftRequests(Generic[Request]):
    """What this node left to others, and what a former leader left to it."""

    __slots__ = ("_left", "_told")

    def __init__(self) -> None:
        self._left: dict[Key, tuple[int, Request]] = {}
        self._told: dict[Key, tuple[int, int]] = {}

    def leave(self, key: Key, request: Request, now_ns: int, *, size_bytes: int = 0) -> int:
        """This node leaves a request to another one. The term since which it leads itself, as that one has said; or 0."""
        told_ns, term = self._told.pop(key, (0, 0))
        if term and now_ns < told_ns + KEPT_NS:
            return term
        if size_bytes <= KEPT_BYTES_MAX:
            self._left[key] = now_ns, request
        _forget(self._left, now_ns)
        return 0

    def hear(self, key: Key, term: int, now_ns: int) -> Request | None:
        """A former leader left a request to this node, which leads in this term. Gives it if this node left it too."""
        left_ns, request = self._left.pop(key, (0, None))
        if request is not None and now_ns < left_ns + KEPT_NS:
            return request
        self._told[key] = now_ns, term
        _forget(self._told, now_ns)
        return None


def _forget(kept: dict[Key, tuple[int, Any]], now_ns: int) -> None:
    """Drops what is old, or too much. They are in order of time."""
    while kept and (len(kept) > KEPT_MAX or next(iter(kept.values()))[0] + KEPT_NS < now_ns):
        del kept[next(iter(kept))]


def left_text(heir: Heir, key: Key) -> bytes:
    """How a node tells its heir what it left to it."""
    return compact([heir.number, heir.term, key.account, key.subject, key.reply])


def read_left(text: bytes) -> tuple[Heir, Key] | None:
    """What `left_text` made; None for anything else."""
    try:
        match json.loads(text):
            case [int(number), int(term), str(account), str(subject), str(reply)]:
                return Heir(number, term), Key(account, subject, reply)
    except ValueError:
        pass
    return None
