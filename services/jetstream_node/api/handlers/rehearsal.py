"""Stages and activates the streams of a plan in a copy of the account's state, to find out which would be refused."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import asdict, replace

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.meta_leader.room import NodeSpace, Room, insufficient_room
from natsfleet.jetstream_node.api.meta_leader.staging_rules import StagingRules, check_conflicts, list_overlapping
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream, StreamTotals
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.backup.plans import NodeShare, Staging, StreamPlan

_FIRST_UNUSED_GROUP: Final = 1 << 32


class Rehearsal:
    """Call `copy` with the account's streams, `begin`, then `clear`, `stage` and `activate` each for all planned streams.

    `selector` must be one of its own. `sizes` has the stored bytes by group.
    """

    def __init__(
        self,
        request: Request,
        selector: PeerSelector,
        settings: NodeSettings,
        *,
        nodes: Mapping[int, NodeSpace],
        sizes: Mapping[int, int],
        shares: Mapping[int, NodeShare],
    ) -> None:
        real = request.account
        self._request = request
        self._account = Account(real.name, real.number, is_system=real.is_system, limits=real.limits)
        self._registry = Registry({real.number: self._account})
        self._selector = selector
        self._sizes = sizes
        self._shares = {node_id: shares.get(node_id) or NodeShare() for node_id in nodes}
        self._room = Room(self._account, nodes, self._shares)
        capacity = Capacity(self._registry, settings)
        self._rules = StagingRules(self._account, capacity, selector, settings, is_granted=request.is_granted)
        self._groups = itertools.count(_FIRST_UNUSED_GROUP)
        self._unfinished_peers: dict[str, tuple[int, ...]] = {}

    def copy(self, streams: Iterable[Stream]) -> None:
        for stream in itertools.filterfalse(self._request.account.is_purged, streams):
            self._registry.apply(AssignmentChange(None, stream.assignment))
            self._room.record(stream.config, self._sizes.get(stream.group, 0), 1)

    def begin(self, totals: StreamTotals) -> None:
        """Add the other accounts: the `totals` of their streams, and what their plans have taken."""
        self._registry.totals = copy.deepcopy(totals)
        for node_id, share in self._shares.items():
            self._selector.pending.by_node[node_id] = replace(share.load)
            reserved = self._registry.totals.tiers[1].reserved  # only a standalone node consults these
            reserved["memory"] += share.load.memory_bytes
            reserved["file"] += share.load.file_bytes

    def clear(self, name: str, *, deletes_first: bool) -> None:
        """Remove the unfinished replacement of a stream, and the stream itself if it is to be deleted first."""
        own = self._account.streams.get(name) if deletes_first else None
        for stream in filter(None, (self._account.replacements.get(name), own)):
            if is_staged(stream.config):
                self._unfinished_peers[name] = stream.assignment.peers
            self._room.record(stream.config, self._sizes.get(stream.group, 0), -1, peers=stream.assignment.hosts)
            self._apply(stream.assignment, None)

    def stage(self, config: StreamConfig, size: int) -> Staging:
        """Return where a stream with `size` stored bytes would be staged, or raise ApiError."""
        config, room = self._rules.normalize(config), self._room
        is_replacement = not self._can_take_name(config)

        def find_shortage(node_id: int) -> str:
            return room.find_shortage(node_id, config, size, is_replacement=is_replacement)

        entry = self._rules.plan_create(
            config,
            Staging(is_replacement, list(self._unfinished_peers.get(config.name, ()))),
            created=self._request.now,
            reply=self._request.reply,
            has_room=lambda node_id: not find_shortage(node_id),
        )
        if not self._request.is_granted:
            room.check_account(config, size, is_replacement=is_replacement)
        for shortage in filter(None, map(find_shortage, entry.peers)):
            raise insufficient_room(config, shortage)
        room.record(config, size, 1, peers=entry.peers)
        self._apply(None, StreamAssignment(**asdict(entry), group=next(self._groups)))
        return Staging(is_replacement, list(entry.peers))

    def _can_take_name(self, config: StreamConfig) -> bool:
        try:
            check_conflicts(self._account, config)
        except ApiError:
            return False
        return config.name not in self._account.streams

    def activate(self, name: str, staging: Staging) -> StreamPlan:
        """Return the plan of a stream that `stage` has accepted, or raise ApiError."""
        account = self._account
        if (staged := account.replacements.get(name)) is None or (config := staged.assignment.final_config) is None:
            return StreamPlan(staging=staging)
        displaced = [other for other in list_overlapping(account, config) if other in account.replacements]
        for other in displaced:
            self._apply(account.streams[other].assignment, None)
        self._rules.check_replace(staged, config)
        if (live := account.streams.get(name)) is not None:
            self._apply(live.assignment, None)
        self._apply(staged.assignment, replace(staged.assignment, config=config, final_config=None))
        return StreamPlan(staging=staging, displaces=displaced)

    def collect_shares(self, *, at_least: Mapping[int, NodeShare] | None = None) -> dict[int, NodeShare]:
        """Return what this plan and the earlier ones add to each node.

        All accounts are staged before any is activated, so a later plan cannot count on what an activation frees.
        """
        shares = {}
        for node_id, share in self._shares.items():
            load = self._selector.pending.by_node[node_id]
            shares[node_id] = replace(share, load=load.at_least(at_least[node_id].load) if at_least else replace(load))
        return shares

    def _apply(self, before: StreamAssignment | None, after: StreamAssignment | None) -> None:
        self._registry.apply(AssignmentChange(before, after))
        for assignment, sign in ((before, -1), (after, 1)):
            if assignment is not None:
                self._selector.pending.record(assignment.config, assignment.peers, sign)
