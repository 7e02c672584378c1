"""Decides whether a stream's tier can be turned off, which brings all its messages back onto the disks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from natsfleet.jetstream_node.api.meta_leader.room import NodeSpace, Room, insufficient_room, sum_node_spaces
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.rpc.messages import GetUsage
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import unavailable
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.shared.backup.plans import NodeShare


class _Size(NamedTuple):
    """A stream's messages, as the replica that has left the most of them to the tier divides them."""

    local_bytes: int
    tiered_bytes: int = 0


class RecallCheck:
    """Serves one request. Call `measure` without the assignment lock, and then `check` with it.

    `check` reads from the current assignments which streams have left their tier. It therefore also counts one whose
    update was committed after the measurement.
    """

    def __init__(self, registry: Registry, nodes: Membership, rpc: PeerRpc) -> None:
        self._registry = registry
        self._nodes = nodes
        self._rpc = rpc
        self._sizes: dict[int, _Size] = {}
        self._measured_in_tier: set[int] = set()
        self._free_bytes: Mapping[int, int] = {}

    async def measure(self) -> None:
        """Ask for the tiered sizes first. A stream that then has none has all its messages on the disks."""
        groups = list(self._registry.by_group)
        totals = dict[int, int]()
        tiered = dict[int, int]()
        for report in (await self._rpc.fetch_tier_replicas(groups)).values():
            for group, tiered_bytes in report.tiered_bytes.items():
                totals[group] = max(totals.get(group, 0), report.local_bytes[group] + tiered_bytes)
                tiered[group] = max(tiered.get(group, 0), tiered_bytes)
        usages = await self._rpc.call_leaders(groups, GetUsage())
        self._free_bytes = await self._rpc.fetch_free_space()
        self._sizes = {group: _Size(usage.bytes) for group, usage in usages.items()}
        for group, tiered_bytes in tiered.items():
            self._sizes[group] = _Size(totals[group] - tiered_bytes, tiered_bytes)
        self._measured_in_tier = tiered.keys() & usages.keys()

    def check(self, account: Account, stream: Stream, config: StreamConfig, *, peers: Sequence[int]) -> None:
        """Raise ApiError unless the stream fits with this `config` into the account's limit, and on each of `peers`."""
        if stream.group not in self._measured_in_tier:
            raise unavailable("the tier stays on, because the stream's leader has not reported its size; try again")
        size = self._sizes[stream.group]
        if not size.tiered_bytes:
            return
        nodes = self._list_spaces()
        room = self._fill_room(account, stream, nodes)
        room.record(config, size.local_bytes, 1, peers=set(peers) - set(stream.assignment.hosts))
        room.check_account(config, size.tiered_bytes, is_replacement=True)
        for peer in peers:
            if peer not in nodes:
                name = self._nodes.name_of(peer)
                raise unavailable(f"the tier stays on, because the limits of {name} are unknown while it is offline")
            if shortage := room.find_shortage(peer, config, size.tiered_bytes, is_replacement=True):
                raise insufficient_room(config, f"without the tier, {shortage} on {self._nodes.name_of(peer)}")

    def _find_size(self, stream: Stream) -> _Size:
        return self._sizes.get(stream.group, _Size(stream.reported_bytes))

    def _list_spaces(self) -> dict[int, NodeSpace]:
        """An offline node fetches the messages when it returns, so its last announced limit applies."""
        streams = [stream for _, stream in self._registry.by_group.values()]
        stored = [(stream.assignment, self._find_size(stream).local_bytes) for stream in streams]
        return sum_node_spaces([*self._nodes.peers().values(), self._nodes.local], stored, self._free_bytes)

    def _fill_room(self, account: Account, stream: Stream, nodes: Mapping[int, NodeSpace]) -> Room:
        """Count the other streams, with the messages that are still on their way back from a tier."""
        shares = {node_id: NodeShare() for node_id in nodes}
        room = Room(account, nodes, shares)
        for owner, other in self._registry.by_group.values():
            if other is stream:
                continue
            size = self._find_size(other)
            returning_bytes = 0 if other.config.storage_tier else size.tiered_bytes
            if owner is account:
                room.record(other.config, size.local_bytes + returning_bytes, 1)
            for host in shares.keys() & other.assignment.hosts:
                shares[host].file_bytes += returning_bytes
        return room
