"""How nodes that never met become one group: exactly one of them makes it, the others are taken in (ADR-0022).

Promise: however late, repeated or lost words are, and whoever starts again, no two nodes make a group, as long as all of
them expect the same number of nodes. Why: a node follows one node at a time; it turns to another one only when the one
that it follows has turned away itself, and always to a lower number. So who follows itself, and hears that a majority
follows it, still has that majority.

What a node promises is on disk before it is said. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace


class Promise(Struct, frozen=True, kw_only=True):
    """What a node holds to over restarts: whom it follows, 0 for nobody yet, and whether it has heard of a group."""

    follows: int = 0
    heard: bool = False


class Word(Struct, frozen=True):
    """What another node said last: whom it follows, and whether it belongs to the group."""

    follows: int
    knows: bool


class Join(Struct, frozen=True, kw_only=True):
    """There is a group: these nodes have it."""

    nodes: tuple[int, ...]


class Found(Struct, frozen=True, kw_only=True):
    """This node makes the group."""


Decision: TypeAlias = Promise | Join | Found | None
"""A promise is to be written down, then said."""


def decide(promise: Promise, heard: Mapping[int, Word], *, me: int, expected: int) -> Decision:
    """What a node without a group does next. `heard` are the others; `expected` nodes belong together at least."""
    knowing = tuple(sorted(number for number, word in heard.items() if word.knows))
    if knowing:
        return Join(nodes=knowing) if promise.heard else replace(promise, heard=True)
    if promise.heard:
        return None  # those who have it are away
    majority = expected // 2 + 1
    if not promise.follows:
        enough = len(heard) + 1 >= majority
        return replace(promise, follows=min(me, *heard) if heard else me) if enough else None
    if promise.follows != me:
        followed = heard.get(promise.follows)
        turned = followed is not None and followed.follows not in (0, promise.follows)
        return replace(promise, follows=followed.follows) if followed is not None and turned else None
    lower = [number for number, word in heard.items() if number < me and word.follows == number]
    if lower:
        return replace(promise, follows=min(lower))
    followers = sum(word.follows == me for word in heard.values())
    return Found() if followers + 1 >= majority else None
