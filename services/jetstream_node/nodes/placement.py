"""Which nodes get a stream (reference: jetstream 7.3). Pure.

Those with the fewest streams come first: every node gets its share, and with it of the streams that it leads.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.refusals import Refusal
from services.shared.wire.jetstream_errors import ErrorCode

NOT_FOR_STREAMS: Final = "!jetstream"


class Candidate(Struct, frozen=True, kw_only=True):
    """A node that might get a stream. The bytes are what no other stream has been promised."""

    number: int
    name: str
    cluster: str
    tags: Collection[str]
    is_there: bool
    streams: int
    memory_bytes: int
    file_bytes: int


class _Reasons:
    """Why nodes do not come into question, each reason once, those about tags last."""

    def __init__(self) -> None:
        self._texts: dict[str, None] = {}
        self._tags: dict[str, dict[str, None]] = {"tags not matched": {}, "tags excluded": {}}

    def add(self, text: str) -> bool:
        self._texts[text] = None
        return False

    def add_tag(self, text: str, tag: str) -> bool:
        self._tags[text][tag] = None
        return False

    def texts(self) -> list[str]:
        return [*self._texts, *(f"{text} {list(tags)}" for text, tags in self._tags.items() if tags)]


def place(
    config: Mapping[str, Any], candidates: Sequence[Candidate], *, unique_tag: str = "", kept: Sequence[int] = ()
) -> tuple[int, ...]:
    """The numbers of as many nodes as the stream has replicas; those in `kept` stay as far as they fit. Raises Refusal."""
    wanted, placement = config["num_replicas"], config["placement"] or {}
    reasons = _Reasons()
    fitting = [each for each in candidates if _fits(each, config, placement, reasons)]
    prefix = _prefix_to_spread(placement, unique_tag)
    # A node that is away may have a place as long as a majority is there.
    away_max = (wanted - 1) // 2
    chosen: list[Candidate] = []
    seen_tags: set[str] = set()
    order = sorted(fitting, key=lambda each: _rank(each, config, kept))
    for each in order:
        if len(chosen) == wanted:
            break
        if not each.is_there and sum(not other.is_there for other in chosen) >= away_max:
            reasons.add("peer offline")
            continue
        own = {tag.lower() for tag in each.tags if prefix and tag.lower().startswith(prefix)}
        if prefix and (not own or own & seen_tags):
            reasons.add("server tag not unique")
            continue
        seen_tags |= own
        chosen.append(each)
    if len(chosen) < wanted:
        raise Refusal(ErrorCode.NO_SUITABLE_PEERS, ", ".join(("no suitable peers for placement", *reasons.texts())))
    return tuple(each.number for each in chosen)


def _fits(each: Candidate, config: Mapping[str, Any], placement: Mapping[str, Any], reasons: _Reasons) -> bool:
    tags = {tag.lower() for tag in each.tags}
    if placement.get("cluster", each.cluster) != each.cluster:
        return False
    if NOT_FOR_STREAMS in tags:
        return reasons.add("exclude tag set")
    for tag in placement.get("tags", ()):
        name = tag.removeprefix("!")
        if tag == name and name.lower() not in tags:
            return reasons.add_tag("tags not matched", name)
        if tag != name and name.lower() in tags:
            return reasons.add_tag("tags excluded", name)
    if max(config["max_bytes"], 0) > _room(each, config):
        return reasons.add("insufficient storage")
    return True


def _room(each: Candidate, config: Mapping[str, Any]) -> int:
    return each.memory_bytes if config["storage"] == "memory" else each.file_bytes


def _rank(each: Candidate, config: Mapping[str, Any], kept: Sequence[int]) -> tuple[bool, int, bool, int, int, int]:
    """Who comes first: who has the stream and is there, then who is there, has few streams, has much room."""
    stays = each.is_there and each.number in kept
    place = kept.index(each.number) if stays else 0
    return not stays, place, not each.is_there, each.streams, -_room(each, config), each.number


def _prefix_to_spread(placement: Mapping[str, Any], unique_tag: str) -> str:
    """The beginning of tags of which every chosen node must have another one; a placement that names it has its way."""
    prefix = unique_tag.lower()
    named = any(tag.lower().startswith(prefix) for tag in placement.get("tags", ()))
    return "" if not prefix or named else prefix
