"""The checks before a stream is staged and before it is activated. A plan runs the same ones.

They leave out the rules that only keep new streams from unusual states. An account's limits apply to its own users, and
not to the system account when it uses a backup grant.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

from collections.abc import Callable

from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta.entries import CreateStream
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams import validation
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.guarantees import refuse_new_sync_interval
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.source_validation import check_no_cycle
from natsfleet.jetstream_node.streams.staging import build_replacement_config, remove_marker
from natsfleet.jetstream_node.streams.subject_index import find_overlaps
from natsfleet.shared.backup.plans import Staging
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote


def list_overlapping(account: Account, config: StreamConfig) -> list[str]:
    """Return the names of the account's other streams that have some of these subjects."""
    others = account.overlap_candidates(config)
    owners = [other.name for other in others for _ in other.subjects]
    groups = find_overlaps(config.subjects, [subject for other in others for subject in other.subjects])
    return sorted({owners[index] for group in groups for index in group.right})


def check_conflicts(account: Account, config: StreamConfig) -> None:
    """Raise ApiError if the stream would share subjects with another one, or would close a cycle of sources."""
    if others := list_overlapping(account, config):
        raise ApiError(ErrorCode.SUBJECTS_OVERLAP, f"its subjects overlap with those of the stream {quote(others[0])}")
    check_no_cycle(config, account.streams)


class StagingRules:
    """The rules for one request, which `is_granted` if the system account has sent it on behalf of the account."""

    def __init__(
        self, account: Account, capacity: Capacity, selector: PeerSelector, settings: NodeSettings, *, is_granted: bool
    ) -> None:
        self._account = account
        self._capacity = capacity
        self._selector = selector
        self._settings = settings
        self._is_granted = is_granted

    def normalize(self, config: StreamConfig) -> StreamConfig:
        """Validate a configuration by itself. A lowered limit does not apply to a value that the stream has already."""
        current = stream.config if (stream := self._account.streams.get(config.name)) else None
        keeps_window = self._is_granted or (current and current.duplicate_window == config.duplicate_window)
        limits = JetStreamLimits() if keeps_window else self._settings.options.limits
        config = validation.normalize_restored(config, limits=limits, current=current)
        if not self._is_granted and not (current and current.max_bytes == config.max_bytes):
            validation.check_max_bytes(config, self._account)
        validation.check_replicas(config, standalone=self._settings.standalone)
        return config

    def plan_create(
        self,
        config: StreamConfig,
        staging: Staging,
        *,
        created: str,
        reply: bytes,
        has_room: Callable[[int], bool] = lambda node_id: True,
    ) -> CreateStream:
        """Check and place a normalized configuration that has the marker of a staged stream."""
        account = self._account
        live = account.streams.get(config.name)
        if config.name in account.replacements or (live is not None and not staging.is_replacement):
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        self._capacity.check_staged(account, config, replacing=live, is_granted=self._is_granted)
        if not staging.is_replacement:
            check_conflicts(account, config)
        peers = self._selector.place_staged(config, live, preferred=staging.peers, reply=reply, has_room=has_room)
        voters = tuple(map(self._selector.raft_peer, peers))
        if not staging.is_replacement:
            return CreateStream(account.name, config, created, peers, voters)
        staged = build_replacement_config(config)
        return CreateStream(account.name, staged, created, peers, voters, final_config=remove_marker(config))

    def check_update(self, staged: Stream, config: StreamConfig) -> StreamConfig:
        """Return the configuration after an update of a staged stream, which may activate it."""
        if staged.assignment.final_config is not None:
            raise ApiError(ErrorCode.STREAM_UPDATE_FAILED, "a restore's unfinished replacement cannot be updated")
        config = validation.validate_update(staged.config, self.normalize(config))
        if not self._settings.allows_sync_intervals:
            refuse_new_sync_interval(config, old=staged.config)
        self._capacity.check_staged(self._account, config, replacing=staged, is_granted=self._is_granted)
        check_conflicts(self._account, config)
        return config

    def check_replace(self, replacement: Stream, config: StreamConfig) -> None:
        """Raise ApiError unless a replacement can take its final `config`, once the stream of that name is deleted."""
        replaced = self._account.streams.get(config.name) or replacement
        self._capacity.check_staged(self._account, config, replacing=replaced, is_granted=self._is_granted)
        self._selector.check_growth(replaced, config, peers=replacement.assignment.peers)
        check_conflicts(self._account, config)
