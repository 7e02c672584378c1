"""In-memory registry of accounts, streams and consumers, used to validate API requests.

Streams come from the meta state and are the same on every node. Consumers are registered only on the stream's leader.
Messages belong to the stream worker.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from services.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.subject_index import SubjectIndex
from services.shared.config.options.accounts import AccountJetStream


class Consumer:
    """A registered consumer. `watch` is the ID of the interest watch on its deliver subject, or 0."""

    __slots__ = ("config", "created", "name", "watch")

    def __init__(self, name: str, config: ConsumerConfig, created: str, watch: int = 0) -> None:
        self.name = name
        self.config = config
        self.created = created
        self.watch = watch


class Stream:
    """A stream's assignment and, on its leader, its consumers.

    `reported_bytes` is the size that a leader on another node last reported, if the account has storage limits.
    """

    __slots__ = ("assignment", "consumers", "reported_bytes")

    def __init__(self, assignment: StreamAssignment) -> None:
        self.consumers: dict[str, Consumer] = {}
        self.assignment = assignment
        self.reported_bytes = 0

    @property
    def config(self) -> StreamConfig:
        """The assigned configuration."""
        return self.assignment.config

    @property
    def name(self) -> str:
        """The stream name, which is immutable."""
        return self.config.name

    @property
    def group(self) -> int:
        """The Raft group ID, which is immutable."""
        return self.assignment.group

    @property
    def created(self) -> str:
        """The creation time in RFC 3339 format."""
        return self.assignment.created


class Account:
    """An account and its streams. `limits` is None if JetStream is disabled for the account."""

    __slots__ = ("errors", "is_system", "limits", "name", "number", "requests", "streams", "subjects")

    def __init__(self, name: str, number: int, *, is_system: bool, limits: AccountJetStream | None) -> None:
        self.name = name
        self.number = number
        self.is_system = is_system
        self.limits = limits
        self.streams: dict[str, Stream] = {}
        self.subjects = SubjectIndex()
        self.requests = 0
        self.errors = 0

    def overlap_candidates(self, config: StreamConfig) -> list[StreamConfig]:
        """Return the configurations of the other streams whose subjects may overlap with those in `config`."""
        return [self.streams[name].config for name in self.subjects.candidates(config.subjects) - {config.name}]

    @property
    def is_tiered(self) -> bool:
        """Whether the account has separate limits for each replica count."""
        return self.limits is not None and bool(self.limits.tiers)

    def limits_for(self, replicas: int) -> AccountJetStream | None:
        """Return the limits for streams with this replica count, or None if the account may not have any."""
        if self.limits is None or not self.limits.tiers:
            return self.limits
        return next((tier.limits for tier in self.limits.tiers if tier.replicas == (replicas or 1)), None)

    def tier_streams(self, replicas: int) -> list[Stream]:
        """Return the streams that count against `limits_for(replicas)`."""
        if not self.is_tiered:
            return list(self.streams.values())
        return [stream for stream in self.streams.values() if stream.config.num_replicas == (replicas or 1)]

    def charged_bytes(self, config: StreamConfig, size: int) -> int:
        """Return what `size` bytes in a stream count against the limits. A tier's limit is per replica."""
        return max(size, 0) * (1 if self.is_tiered else max(config.num_replicas, 1))


class Registry:
    """Accounts by ID and streams by Raft group, kept in sync with `MetaStateMachine`."""

    __slots__ = ("_by_name", "accounts", "by_group")

    def __init__(self, accounts: dict[int, Account]) -> None:
        self.accounts = accounts
        self._by_name: dict[str, Account] = {}
        self.by_group: dict[int, tuple[Account, Stream]] = {}

    def add_missing(self, assignments: Iterable[StreamAssignment]) -> None:
        """Register streams that were skipped earlier because their account was unknown."""
        for assignment in assignments:
            if assignment.group not in self.by_group:
                self.apply(AssignmentChange(None, assignment))

    def _find_account(self, name: str) -> Account | None:
        # Accounts are only ever added, so the newest are the ones that the index lacks.
        for account in islice(reversed(self.accounts.values()), len(self.accounts) - len(self._by_name)):
            self._by_name[account.name] = account
        return self._by_name.get(name)

    def apply(self, change: AssignmentChange) -> None:
        """Apply a stream creation, update or deletion. Streams of unknown accounts are skipped."""
        assignment = change.after or change.before
        if assignment is None or (account := self._find_account(assignment.account)) is None:
            return
        name = assignment.config.name
        if name in account.streams:
            account.subjects.remove(name, account.streams[name].config.subjects)
        if change.after is None:
            account.streams.pop(name, None)
            self.by_group.pop(assignment.group, None)
        elif assignment.group in self.by_group:
            self.by_group[assignment.group][1].assignment = assignment
        else:
            stream = account.streams[name] = Stream(assignment)
            self.by_group[assignment.group] = account, stream
        if name in account.streams:
            account.subjects.add(name, account.streams[name].config.subjects)


def render_limits(limits: AccountJetStream) -> JsonObject:
    """Return account limits in API response format."""
    return {
        "max_memory": limits.max_memory_bytes,
        "max_storage": limits.max_file_bytes,
        "max_streams": limits.max_streams,
        "max_consumers": limits.max_consumers,
        "max_ack_pending": limits.max_ack_pending,
        "memory_max_stream_bytes": limits.memory_max_stream_bytes,
        "storage_max_stream_bytes": limits.file_max_stream_bytes,
        "max_bytes_required": limits.max_bytes_required,
    }
