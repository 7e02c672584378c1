"""Decides whether the messages of a restore, or those that leave a tier, fit into an account's limits and onto the nodes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.shared.backup.plans import NodeShare
from natsfleet.shared.wire.jetstream_errors import ErrorCode

WAL_BYTES_MAX: Final = 256 << 20
"""About this much of a copy can be on a disk twice, in the WAL and in its blocks."""


class NodeSpace(NamedTuple):
    """A node's limits and stored bytes by kind of storage, and the free space of its disk if that is known."""

    limits: Mapping[str, int]
    stored: Mapping[str, int]
    disk_free_bytes: int | None


class _Quota(NamedTuple):
    tier: int | None
    storage: str


def sum_node_spaces(
    nodes: Iterable[Announcement], streams: Iterable[tuple[StreamAssignment, int]], free_bytes: Mapping[int, int]
) -> dict[int, NodeSpace]:
    """Return the space of each node by its ID. `streams` has the stored bytes of each stream."""
    stored = defaultdict[int, Counter[str]](Counter)
    for assignment, size in streams:
        for host in assignment.hosts:
            stored[host][assignment.config.storage] += size
    spaces = dict[int, NodeSpace]()
    for node in nodes:
        limits = {"memory": node.memory_bytes, "file": node.file_bytes}
        spaces[node.node_id] = NodeSpace(limits, stored[node.node_id], free_bytes.get(node.node_id))
    return spaces


def add_margin(limit: int) -> int:
    """Return how far a restore may fill a limit. Must equal `Writer::effective_limit` in the engine."""
    return limit + min(limit // 16, 1 << 20)


def insufficient_room(config: StreamConfig, cause: str) -> ApiError:
    code = ErrorCode.INSUFFICIENT_MEMORY if config.storage == "memory" else ErrorCode.INSUFFICIENT_STORAGE
    return ApiError(code, f"{code.description}: {cause}")


class Room:
    """Follows the stored bytes through a plan. It adds to `shares` what the plan changes on each node.

    A replacement gets no margin, because the live streams must be able to take messages beside it.
    """

    def __init__(self, account: Account, nodes: Mapping[int, NodeSpace], shares: Mapping[int, NodeShare]) -> None:
        self._account = account
        self._nodes = nodes
        self._shares = shares
        self._charged = Counter[_Quota]()

    def _quota(self, config: StreamConfig) -> _Quota:
        return _Quota(self._account.tier(config.num_replicas), config.storage)

    def record(self, config: StreamConfig, size: int, sign: int, *, peers: Iterable[int] = ()) -> None:
        """Add `size` bytes to the account and to `peers` if `sign` is 1, and subtract them if `sign` is -1."""
        self._charged[self._quota(config)] += sign * self._account.charged_bytes(config, size)
        for share in (self._shares[peer] for peer in peers if peer in self._shares):
            if config.storage == "memory":
                share.memory_bytes += sign * size
            else:
                share.file_bytes += sign * size

    def check_account(self, config: StreamConfig, size: int, *, is_replacement: bool) -> None:
        """Raise ApiError unless the account's storage limit leaves room for `size` bytes."""
        if not size or (limits := self._account.limits_for(config.num_replicas)) is None:
            return
        limit = limits.max_memory_bytes if config.storage == "memory" else limits.max_file_bytes
        used, needed = self._charged[self._quota(config)], self._account.charged_bytes(config, size)
        if limit >= 0 and used + needed > (limit if is_replacement else add_margin(limit)):
            cause = f"its messages need {needed} bytes, and the account has {max(limit - used, 0)} of {limit} left"
            raise insufficient_room(config, cause)

    def find_shortage(self, node_id: int, config: StreamConfig, size: int, *, is_replacement: bool) -> str:
        """Return why a node has no room for `size` bytes, or an empty string. An offline node is assumed to have room."""
        if not size or (node := self._nodes.get(node_id)) is None:
            return ""
        share, in_memory = self._shares[node_id], config.storage == "memory"
        added, limit = size + (share.memory_bytes if in_memory else share.file_bytes), node.limits[config.storage]
        if node.stored[config.storage] + added > (limit if is_replacement else add_margin(limit)):
            return f"its messages would exceed the server's max_{config.storage}_store"
        # The size after compression is not known, so only a live stream is worth a refusal that may be needless.
        if in_memory or node.disk_free_bytes is None or (config.compression != "none" and not is_replacement):
            return ""
        wal_bytes = min(size, WAL_BYTES_MAX) if is_replacement else 0
        return "its messages do not fit on the server's disk" if added + wal_bytes > node.disk_free_bytes else ""
