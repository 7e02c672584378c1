"""In-memory registry of accounts, streams and consumers, used to validate API requests.

Streams come from the meta state and are the same on every node. Consumers are registered only on the stream's leader.
Messages belong to the stream worker.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Raw, Struct

from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, encode_config
from natsfleet.jetstream_node.streams.subject_index import TOKENS_MAX, SubjectIndex, find_overlaps
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.subjects.tokens import matches
from natsfleet.shared.telemetry.log import NOTHING, About

_HASH_MULTIPLIER: Final = 0x9E37_79B9_7F4A_7C15
CHECKSUM_MASK: Final = (1 << 64) - 1
_NOT_ENCODED: Final = Raw()
_BUCKET_PREFIXES: Final = {"$KV": "KV_", "$O": "OBJ_"}
"""The start of a bucket's stream name, by the first token of its subjects."""
_REMOVED_MAX: Final = 256
"""The stream worker removes a stream after the registry does, so the log needs the names of the latest ones."""


def group_hash(group: int) -> int:
    """Return a stream's term in a checksum. Must equal `group_hash` in `engine/jetstream/src/replicas/led_usage.rs`."""
    product = group * _HASH_MULTIPLIER & CHECKSUM_MASK
    return (product ^ product >> 32) * _HASH_MULTIPLIER & CHECKSUM_MASK


class TierTotals:
    """The streams with one replica count. `reserved` is the sum of their `max_bytes`, by storage type."""

    __slots__ = ("checksum", "reserved", "streams")

    def __init__(self) -> None:
        self.streams = 0
        self.reserved = {"memory": 0, "file": 0}
        self.checksum = 0


class StreamTotals:
    """Totals by replica count. `tiers` has no entry without streams."""

    __slots__ = ("tiers",)

    def __init__(self) -> None:
        self.tiers: defaultdict[int, TierTotals] = defaultdict(TierTotals)

    def record(self, config: StreamConfig, sign: int, *, checksum: int = 0) -> None:
        """Add a stream if `sign` is 1, and subtract it if `sign` is -1."""
        replicas = max(config.num_replicas, 1)
        tier = self.tiers[replicas]
        tier.streams += sign
        tier.reserved[config.storage] += sign * max(config.reserved_bytes, 0)
        tier.checksum = (tier.checksum + sign * checksum) & CHECKSUM_MASK
        if not tier.streams:
            del self.tiers[replicas]

    def count(self, tier: int | None) -> int:
        """Count the streams with `tier` replicas, or all if it is None."""
        return sum(totals.streams for replicas, totals in self.tiers.items() if tier in (None, replicas))

    def reserved(self, storage: str, tier: int | None, *, per_replica: bool) -> int:
        """Return the bytes that those streams reserve, on one replica each if `per_replica` is set."""
        return sum(
            totals.reserved[storage] * (1 if per_replica else replicas)
            for replicas, totals in self.tiers.items()
            if tier in (None, replicas)
        )


class Consumer(Struct, eq=False, gc=False):
    """A registered consumer. `watch` is the ID of the interest watch on its deliver subject, or 0.

    The garbage collector does not visit consumers, so no field may refer back to one.
    """

    name: str
    config: ConsumerConfig
    created: str
    watch: int = 0


class Stream(Struct, eq=False, gc=False):
    """A stream's assignment and, on its leader, its consumers.

    `reported_bytes` is the size that a leader on another node last reported, if the account has storage limits.
    The garbage collector does not visit streams, so no field may refer back to one.
    """

    assignment: StreamAssignment
    consumers: dict[str, Consumer] = {}
    reported_bytes: int = 0
    _encoded: Raw = _NOT_ENCODED
    _encoded_from: StreamConfig | None = None

    @property
    def config(self) -> StreamConfig:
        """The assigned configuration."""
        return self.assignment.config

    @property
    def encoded_config(self) -> Raw:
        """The configuration in the format of `STREAM.LIST`."""
        if self._encoded_from is not self.assignment.config:
            self._encoded, self._encoded_from = encode_config(self.config), self.config
        return self._encoded

    @property
    def name(self) -> str:
        """The stream name. Only the activation of a replacement changes it."""
        return self.config.name

    @property
    def group(self) -> int:
        """The Raft group ID, which is immutable."""
        return self.assignment.group

    @property
    def created(self) -> str:
        """The creation time in RFC 3339 format."""
        return self.assignment.created


class ApiCounts(NamedTuple):
    """How many of an account's API requests one node has answered, and how many of those with an error."""

    requests: int
    errors: int


class Account:
    """An account and its streams. `limits` is None if JetStream is disabled for the account.

    `pending` streams are proposed but not committed. They count toward limits and conflict checks.
    """

    __slots__ = (
        "_mirrors",
        "_names",
        "_pending_subjects",
        "_subjects",
        "counts_by_peer",
        "errors",
        "expires_s",
        "imported_api",
        "is_removed",
        "is_system",
        "limits",
        "name",
        "number",
        "pending",
        "pending_totals",
        "purged_below",
        "replacements",
        "requests",
        "returning_bytes",
        "streams",
        "totals",
    )

    def __init__(self, name: str, number: int, *, is_system: bool, limits: AccountJetStream | None) -> None:
        self.name = name
        self.number = number
        self.is_system = is_system
        self.limits = limits
        self.is_removed = False
        """The account has left the configuration or the resolver. Its streams are kept for its return."""
        self.expires_s = 0
        """The Unix time at which the account's JWT expires, or 0."""
        self.imported_api: tuple[str, ...] = ()
        """The filters of the API subjects that another account answers, if this one has no JetStream."""
        self.streams: dict[str, Stream] = {}
        self.replacements: dict[str, Stream] = {}
        """The `streams` that are staged under a temporary name, by the name that each will take."""
        self.purged_below = 0
        """While the account is being purged, the `streams` with a lower group ID await their deletion. Otherwise 0."""
        self.returning_bytes: Mapping[int, int] = {}
        """What its replicas on this node have yet to fetch from a tier that is off, by their stream's replica count."""
        self.totals = StreamTotals()
        self.pending: dict[str, StreamConfig] = {}
        self.pending_totals = StreamTotals()
        self._names: list[str] = []
        self._subjects = SubjectIndex()
        self._pending_subjects = SubjectIndex()
        self._mirrors: dict[str, set[str]] = {}
        self.requests = 0
        self.errors = 0
        self.counts_by_peer: dict[int, ApiCounts] = {}
        """The `requests` and `errors` that the other nodes have reported, by node ID."""

    @property
    def has_own_api(self) -> bool:
        """Whether this node takes the account's API requests at all.

        Clients treat "not enabled" as final, so an account that imports its JetStream must get "no responders" for the
        calls that it has left out. As on nats-server, the import of account info marks such an account.
        """
        return not self.is_removed and not any(matches(imported, "$JS.API.INFO") for imported in self.imported_api)

    def is_purged(self, stream: Stream) -> bool:
        """Return whether a purge of the account is about to delete the stream. The API treats it as deleted."""
        return stream.group < self.purged_below

    def find_stream(self, name: str) -> Stream | None:
        """Return the stream with this name, unless it is purged."""
        stream = self.streams.get(name)
        return None if stream is None or self.is_purged(stream) else stream

    def add(self, stream: Stream) -> None:
        """Register a stream."""
        self.streams[stream.name] = stream
        self._index(stream)

    def remove(self, stream: Stream) -> None:
        """Unregister a stream."""
        self._unindex(stream)
        del self.streams[stream.name]

    def reassign(self, stream: Stream, assignment: StreamAssignment) -> None:
        """Replace the assignment of a registered stream."""
        self._unindex(stream)
        if assignment.config.name != stream.name:
            self.streams[assignment.config.name] = self.streams.pop(stream.name)
        stream.assignment = assignment
        self._index(stream)

    def _index(self, stream: Stream) -> None:
        config = stream.config
        insort(self._names, config.name)
        self._subjects.add(config.name, config.subjects)
        self.totals.record(config, 1, checksum=_checksum(stream.assignment))
        if (final := stream.assignment.final_config) is not None:
            self.replacements[final.name] = stream
        elif config.mirror is not None:
            self._mirrors.setdefault(config.mirror.name, set()).add(config.name)

    def _unindex(self, stream: Stream) -> None:
        config = stream.config
        del self._names[bisect_left(self._names, config.name)]
        self._subjects.remove(config.name, config.subjects)
        self.totals.record(config, -1, checksum=_checksum(stream.assignment))
        if (final := stream.assignment.final_config) is not None:
            del self.replacements[final.name]
        elif config.mirror is not None:
            self._mirrors[config.mirror.name].remove(config.name)
            if not self._mirrors[config.mirror.name]:
                del self._mirrors[config.mirror.name]

    def record_pending(self, config: StreamConfig, sign: int) -> None:
        """Add a pending stream if `sign` is 1, and remove it if `sign` is -1."""
        self.pending_totals.record(config, sign)
        if sign > 0:
            self.pending[config.name] = config
            self._pending_subjects.add(config.name, config.subjects)
        else:
            del self.pending[config.name]
            self._pending_subjects.remove(config.name, config.subjects)

    def stream_names(self, subject: str) -> list[str]:
        """Return the sorted names of the streams that overlap with `subject`, or of all. Do not modify the list."""
        names = self._find_names(subject) or self._find_mirrored_bucket(subject)
        return [name for name in names if not self.is_purged(self.streams[name])] if self.purged_below else names

    def _find_mirrored_bucket(self, subject: str) -> list[str]:
        """Some clients look up the stream of a key or an object by its subject, and a mirror has no subjects."""
        kind, _, rest = subject.partition(".")
        if kind not in _BUCKET_PREFIXES:
            return []
        stream = self.streams.get(_BUCKET_PREFIXES[kind] + rest.partition(".")[0])
        return [stream.name] if stream is not None and stream.config.mirror is not None else []

    def _find_names(self, subject: str) -> list[str]:
        if not subject:
            return self._names
        names = sorted(self._subjects.candidates([subject]))
        if subject.count(".") < TOKENS_MAX:
            return names
        owners = [name for name in names for _ in self.streams[name].config.subjects]
        subjects = [each for name in names for each in self.streams[name].config.subjects]
        return sorted({owners[index] for group in find_overlaps([subject], subjects) for index in group.right})

    def mirrors_of(self, origin: str) -> list[Stream]:
        """Return the account's mirrors of one of its streams, oldest first."""
        mirrors = self.mirrors_named_for(origin)
        own = [each for each in mirrors if each.config.mirror is not None and not each.config.mirror.is_external]
        return sorted(own, key=lambda stream: stream.group)

    def mirrors_named_for(self, origin: str) -> list[Stream]:
        """Return the account's mirrors of any stream with this name, also in another account or domain."""
        return [self.streams[name] for name in self._mirrors.get(origin, ())]

    def overlap_candidates(self, config: StreamConfig) -> list[StreamConfig]:
        """Return the configurations of the other streams whose subjects may overlap with those in `config`."""
        others = [self.streams[name].config for name in self._subjects.candidates(config.subjects) - {config.name}]
        if self.pending:
            others += [self.pending[name] for name in self._pending_subjects.candidates(config.subjects)]
        return others

    @property
    def is_tiered(self) -> bool:
        """Whether the account has separate limits for each replica count."""
        return self.limits is not None and bool(self.limits.tiers)

    def limits_for(self, replicas: int) -> AccountJetStream | None:
        """Return the limits for streams with this replica count, or None if the account may not have any."""
        if self.limits is None or not self.limits.tiers:
            return self.limits
        return next((tier.limits for tier in self.limits.tiers if tier.replicas == (replicas or 1)), None)

    def tier(self, replicas: int) -> int | None:
        """Return the replica count of the streams that count against `limits_for(replicas)`, or None for all."""
        return (replicas or 1) if self.is_tiered else None

    def tier_streams(self, replicas: int) -> list[Stream]:
        """Return the streams that count against `limits_for(replicas)`."""
        if not self.is_tiered:
            return list(self.streams.values())
        return [stream for stream in self.streams.values() if stream.config.num_replicas == (replicas or 1)]

    def charged_bytes(self, config: StreamConfig, size: int) -> int:
        """Return what `size` bytes in a stream count against the limits. A tier's limit is per replica."""
        return max(size, 0) * (1 if self.is_tiered else max(config.num_replicas, 1))


class Registry:
    """Accounts by ID and streams by Raft group, kept in sync with `MetaStateMachine`.

    `totals` covers all accounts, and includes the `pending_count` streams that are proposed but not committed.
    """

    def __init__(self, accounts: dict[int, Account]) -> None:
        self.accounts = accounts
        self._by_name: dict[str, Account] = {}
        self._removed: dict[int, About] = {}
        self._purges: dict[str, int] = {}
        self.by_group: dict[int, tuple[Account, Stream]] = {}
        self.totals = StreamTotals()
        self.pending_count = 0

    def add_missing(self, assignments: Iterable[StreamAssignment]) -> None:
        """Register streams that were skipped earlier because their account was unknown."""
        for assignment in assignments:
            if assignment.group not in self.by_group:
                self.apply(AssignmentChange(None, assignment))

    def find_account(self, name: str) -> Account | None:
        """Return the account with this name, if it is known."""
        # Accounts are only ever added, so the newest are the ones that the index lacks.
        for account in islice(reversed(self.accounts.values()), len(self.accounts) - len(self._by_name)):
            self._by_name[account.name] = account
            account.purged_below = self._purges.get(account.name, 0)
        return self._by_name.get(name)

    def set_purges(self, purges: Mapping[str, int]) -> None:
        """Follow `MetaStateMachine.purges`."""
        if purges == self._purges:
            return
        names, self._purges = {*purges, *self._purges}, dict(purges)
        for account in filter(None, map(self.find_account, names)):
            account.purged_below = purges.get(account.name, 0)

    def describe_group(self, group: int) -> About:
        """Return the names of a group's stream, even if it was just removed. Any thread may call this."""
        if (found := self.by_group.get(group)) is None:
            return self._removed.get(group, NOTHING)
        account, stream = found
        return About(account.name, stream.name)

    def _remember_removed(self, group: int) -> None:
        self._removed[group] = self.describe_group(group)
        if len(self._removed) > _REMOVED_MAX:
            del self._removed[next(iter(self._removed))]

    def apply(self, change: AssignmentChange) -> None:
        """Apply a stream creation, update or deletion. Streams of unknown accounts are skipped."""
        assignment = change.after or change.before
        if assignment is None or (account := self.find_account(assignment.account)) is None:
            return
        namesake = account.streams.get(assignment.config.name)
        if namesake is not None and (change.after is None or namesake.group != assignment.group):
            self._remove(account, namesake)
        if change.after is None:
            return
        self.totals.record(assignment.config, 1)
        if (registered := self.by_group.get(assignment.group)) is not None:
            self.totals.record(registered[1].config, -1)
            account.reassign(registered[1], assignment)
        else:
            account.add(stream := Stream(assignment))
            self.by_group[assignment.group] = account, stream

    def _remove(self, account: Account, stream: Stream) -> None:
        self.totals.record(stream.config, -1)
        account.remove(stream)
        self._remember_removed(stream.group)
        del self.by_group[stream.group]

    def record_pending(self, account: Account, config: StreamConfig, sign: int) -> None:
        """Add a pending stream if `sign` is 1, and remove it if `sign` is -1."""
        account.record_pending(config, sign)
        self.totals.record(config, sign)
        self.pending_count += sign


def _checksum(assignment: StreamAssignment) -> int:
    """A stream that lacks replicas gets a term that its leader does not report, so that it is counted by itself."""
    return group_hash(assignment.group) + (len(assignment.peers) != max(assignment.config.num_replicas, 1))
