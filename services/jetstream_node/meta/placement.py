"""Selects the peers of a stream, and keeps count of what is assigned to each node.

Nodes with the fewest streams are preferred, which spreads both replicas and leaders.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.config import Placement, StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.backup.plans import NodeLoad
from natsfleet.shared.wire.jetstream_errors import ErrorCode

EXCLUDE_TAG: Final = "!jetstream"


def record_stream(load: NodeLoad, config: StreamConfig, sign: int) -> None:
    """Add a stream if `sign` is 1, and subtract it if `sign` is -1."""
    load.streams += sign
    load.ha_assets += sign * (config.num_replicas > 1)
    if config.storage == "memory":
        load.memory_bytes += sign * max(config.reserved_bytes, 0)
    else:
        load.file_bytes += sign * max(config.reserved_bytes, 0)


class NodeLoads:
    """The load of each node."""

    def __init__(self) -> None:
        self.by_node: defaultdict[int, NodeLoad] = defaultdict(NodeLoad)

    def record(self, config: StreamConfig, peers: Iterable[int], sign: int) -> None:
        """Add a stream to its `peers` if `sign` is 1, and subtract it if `sign` is -1."""
        for node_id in peers:
            record_stream(self.by_node[node_id], config, sign)

    def total_with(self, other: NodeLoads, node_id: int) -> NodeLoad:
        """Return the sum of a node's load here and in `other`."""
        one, two = self.by_node[node_id], other.by_node[node_id]
        return NodeLoad(
            one.streams + two.streams,
            one.ha_assets + two.ha_assets,
            one.memory_bytes + two.memory_bytes,
            one.file_bytes + two.file_bytes,
        )


class Candidate(Struct, frozen=True, kw_only=True):
    """A node considered for placement. The byte counts are its unreserved capacity."""

    node_id: int
    name: str
    cluster: str
    tags: Collection[str]
    is_online: bool
    streams: int
    memory_bytes: int
    file_bytes: int
    is_at_ha_limit: bool = False
    """It holds as many other replicated streams as `max_ha_assets` allows."""
    is_stalled: bool = False
    """Its disk is slow or hung."""
    is_stopping: bool = False
    is_being_removed: bool = False
    is_too_small: bool = False
    """It has no room for what the stream already stores."""
    is_low_on_memory: bool = False
    """It can take no new replica."""
    waived_tags: Collection[str] = ()


class _RejectionReasons:
    """The distinct reasons for which nodes were rejected, with tag mismatches last."""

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


def select_peers(
    config: StreamConfig,
    candidates: Sequence[Candidate],
    *,
    unique_tag: str = "",
    current_peers: Sequence[int] = (),
    clusters: Sequence[str] = (),
) -> tuple[int, ...]:
    """Return one node ID per replica, keeping eligible `current_peers`. Raise ApiError if too few nodes qualify.

    All peers are in one cluster: the first of `clusters` that has enough. `clusters` overrides the configured one.
    """
    reasons = _RejectionReasons()
    for cluster in clusters or (config.placement.cluster,):
        nodes = [candidate for candidate in candidates if cluster in ("", candidate.cluster)]
        chosen = _choose(config, nodes, unique_tag, current_peers, reasons)
        if len(chosen) == config.num_replicas:
            return chosen
    raise ApiError(ErrorCode.NO_SUITABLE_PEERS, ", ".join(("no suitable peers for placement", *reasons.texts())))


def _choose(
    config: StreamConfig,
    candidates: Sequence[Candidate],
    unique_tag: str,
    current_peers: Sequence[int],
    reasons: _RejectionReasons,
) -> tuple[int, ...]:
    replicas, placement = config.num_replicas, config.placement
    eligible = [candidate for candidate in candidates if _is_eligible(candidate, config, placement, reasons)]
    prefix = _unique_tag_prefix(placement, unique_tag)
    # Offline nodes may be selected as long as a quorum is online.
    max_offline = (replicas - 1) // 2
    chosen: list[Candidate] = []
    seen_tags: set[str] = set()
    ranked = sorted(eligible, key=lambda candidate: _rank(candidate, config, current_peers))
    for candidate in ranked:
        if len(chosen) == replicas:
            break
        if not candidate.is_online and sum(not other.is_online for other in chosen) >= max_offline:
            reasons.add("peer offline")
            continue
        unique_tags = {tag.lower() for tag in candidate.tags if prefix and tag.lower().startswith(prefix)}
        if prefix and (not unique_tags or unique_tags & seen_tags):
            reasons.add("server tag not unique")
            continue
        seen_tags |= unique_tags
        chosen.append(candidate)
    return tuple(candidate.node_id for candidate in chosen)


def _is_eligible(candidate: Candidate, config: StreamConfig, placement: Placement, reasons: _RejectionReasons) -> bool:
    tags = {tag.lower() for tag in candidate.tags}
    if candidate.is_being_removed:
        return reasons.add("server is being removed")
    if EXCLUDE_TAG in tags:
        return reasons.add("exclude tag set")
    for tag in placement.tags:
        if tag in candidate.waived_tags:
            continue
        name = tag.removeprefix("!")
        if tag == name and name.lower() not in tags:
            return reasons.add_tag("tags not matched", name)
        if tag != name and name.lower() in tags:
            return reasons.add_tag("tags excluded", name)
    if candidate.is_too_small or max(config.reserved_bytes, 0) > available_bytes(candidate, config):
        return reasons.add("insufficient storage")
    if candidate.is_low_on_memory:
        return reasons.add("server is low on memory")
    if candidate.is_at_ha_limit and config.num_replicas > 1:
        return reasons.add("miscellaneous issue")
    return True


def has_quorum(peers: Sequence[int], is_online: Callable[[int], bool]) -> bool:
    """Return whether a majority of `peers` is online."""
    return sum(map(is_online, peers)) > len(peers) // 2


def list_absent(peers: Sequence[int], settled: Sequence[int], is_online: Callable[[int], bool]) -> tuple[int, ...]:
    """Return the new peers that are down, if a move from `settled` to `peers` should go on without them.

    It should unless it would give up working replicas, or leave the stream without a quorum.
    """
    keeps_replicas = sum(map(is_online, peers)) >= sum(map(is_online, settled))
    if not keeps_replicas or not has_quorum(peers, is_online):
        return ()
    return tuple(peer for peer in peers if peer not in settled and not is_online(peer))


def available_bytes(candidate: Candidate, config: StreamConfig) -> int:
    """Return the node's unreserved bytes of the stream's kind of storage."""
    return candidate.memory_bytes if config.storage == "memory" else candidate.file_bytes


def _rank(
    candidate: Candidate, config: StreamConfig, current_peers: Sequence[int]
) -> tuple[bool, bool, int, bool, bool, bool, int, int, int]:
    """Prefer online peers, other online nodes and then offline peers, and next working disks, few streams and space.

    A node that is about to stop is the last of the online peers, or of the other online nodes.
    """
    stays = candidate.is_online and candidate.node_id in current_peers
    position = current_peers.index(candidate.node_id) if stays else 0
    return (
        not stays,
        candidate.is_stopping or not candidate.is_online,
        position,
        not candidate.is_online,
        candidate.node_id not in current_peers,
        candidate.is_stalled,
        candidate.streams,
        -available_bytes(candidate, config),
        candidate.node_id,
    )


def _unique_tag_prefix(placement: Placement, unique_tag: str) -> str:
    """Return the prefix of the tag that must differ between replicas.

    A placement tag with that prefix disables the rule.
    """
    prefix = unique_tag.lower()
    named = any(tag.lower().startswith(prefix) for tag in placement.tags)
    return "" if not prefix or named else prefix
