"""Enforcement of server and account limits on new streams and consumers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.mqtt import MQTT_MESSAGES_STREAM

_UNLIMITED: Final = AccountJetStream()


class Capacity:
    """This node's limits across all accounts. In a cluster, placement checks node capacity instead."""

    def __init__(self, registry: Registry, settings: NodeSettings) -> None:
        self._registry = registry
        self._settings = settings

    def check_stream(self, account: Account, config: StreamConfig, *, replacing: Stream | None = None) -> None:
        """Raise ApiError if the stream would exceed a count limit, or if its `max_bytes` cannot be reserved."""
        self.check_counts(account, config, replacing=replacing)
        if replacing is None and self._settings.standalone and self._settings.is_low_on_memory:
            raise _low_memory_error("the server is low on memory, so it takes no new streams")
        self._check_storage_tier(account, config, replacing=replacing, is_granted=False)
        # A stream without `max_bytes` needs some unreserved space in the tier that it enters.
        is_new = replacing is None or account.tier(replacing.config.num_replicas) != account.tier(config.num_replicas)
        self._check_bytes(account, config, 1 if config.reserved_bytes < 0 and is_new else config.reserved_bytes)

    def check_counts(self, account: Account, config: StreamConfig, *, replacing: Stream | None) -> None:
        """Raise ApiError if the stream or its `max_consumers` would exceed the account's limits."""
        _check_stream_count(account, config, replacing)
        if 0 < _require_limits(account, config).max_consumers < config.max_consumers:
            raise ApiError(ErrorCode.MAX_CONSUMERS_REACHED)

    def check_staged(
        self, account: Account, config: StreamConfig, *, replacing: Stream | None, is_granted: bool
    ) -> None:
        """Like `check_stream`, for a restore or a migration. It may reserve what the stream that it replaces does."""
        self._check_storage_tier(account, config, replacing=replacing, is_granted=is_granted)
        old = replacing.config if replacing else None
        is_alike = old is not None and (old.storage, old.num_replicas) == (config.storage, config.num_replicas)
        grows = config.reserved_bytes > (max(old.reserved_bytes, 0) if old and is_alike else 0)
        if not is_granted:
            _check_stream_count(account, config, replacing)
        if grows:
            self._check_bytes(account, config, config.reserved_bytes, is_granted=is_granted)

    def _check_storage_tier(
        self, account: Account, config: StreamConfig, *, replacing: Stream | None, is_granted: bool
    ) -> None:
        """A stream that has its tier already can still be updated."""
        if config.storage_tier in ("", replacing and replacing.config.storage_tier):
            return
        from natsfleet.jetstream_node.streams.tier_rules import check_tier_access  # Lazy import.

        check_tier_access(config.storage_tier, self._settings, None if is_granted else account.limits or _UNLIMITED)

    def check_restore(self, account: Account, config: StreamConfig, size: int, used: Mapping[int, int]) -> None:
        """Raise ApiError unless `size` bytes fit beside the other streams. `used` has their stored bytes by group."""
        self._check_bytes(account, config, size)
        self._check_bytes(account, config, size, used)

    def competing_groups(self, account: Account) -> list[int]:
        """Return the groups of the streams that share a storage limit with this account's streams."""
        if self._settings.standalone:
            return list(self._registry.by_group)
        limits = account.limits or AccountJetStream()
        is_limited = account.is_tiered or max(limits.max_memory_bytes, limits.max_file_bytes) >= 0
        return [stream.group for stream in account.streams.values()] if is_limited else []

    def _check_bytes(
        self,
        account: Account,
        config: StreamConfig,
        size: int,
        used: Mapping[int, int] | None = None,
        *,
        is_granted: bool = False,
    ) -> None:
        """Check `size` against what the other streams have `used`, or by default against their reservations."""
        limits, own = _UNLIMITED if is_granted else _require_limits(account, config), account.streams.get(config.name)

        def taken(stream: Stream) -> int:
            competes = stream is not own and stream.config.storage == config.storage
            return used.get(stream.group, 0) if used and competes else 0

        in_memory = config.storage == "memory"
        code = ErrorCode.INSUFFICIENT_MEMORY if in_memory else ErrorCode.INSUFFICIENT_STORAGE
        account_limit = limits.max_memory_bytes if in_memory else limits.max_file_bytes
        if account_limit >= 0:
            if used is None:
                total = _reserved_by_others(account, config, own)
            else:
                others = account.tier_streams(config.num_replicas)
                total = sum(account.charged_bytes(stream.config, taken(stream)) for stream in others)
            if total + account.charged_bytes(config, size) > account_limit:
                raise ApiError(code)
        # The default server limit follows the free space, so it can fall below the existing reservations.
        if self._settings.standalone and size > (max(own.config.reserved_bytes, 0) if own and used is None else 0):
            if used is None:
                total = self._registry.totals.reserved(config.storage, None, per_replica=True)
                total -= max(own.config.reserved_bytes, 0) if own and own.config.storage == config.storage else 0
            else:
                total = sum(taken(stream) for _, stream in self._registry.by_group.values())
            if total + size > (self._settings.memory_bytes if in_memory else self._settings.file_bytes):
                raise ApiError(code)

    def check_memory_for_consumer(self, group: int) -> None:
        """Raise ApiError if a node that would keep a new consumer is low on memory."""
        if group in self._settings.low_memory_groups:
            raise _low_memory_error("a server of this stream is low on memory, so the stream takes no new consumers")

    def check_consumer(self, account: Account, stream: Stream, *, replicas: int, counted: int, alike: int) -> None:
        """Raise ApiError if the stream cannot have another consumer with this replica count.

        It has `counted` consumers, and `alike` of them have the same count. An account without a tier for that count
        applies the stream's tier to all of them.
        """
        own_tier = account.limits_for(replicas) if account.is_tiered else None
        stream_limit = stream.config.max_consumers
        account_limit = (own_tier or _require_limits(account, stream.config)).max_consumers
        if max(stream_limit, account_limit) <= 0 and stream.config.name != MQTT_MESSAGES_STREAM:
            stream_limit = self._settings.options.limits.default_max_consumers
        if 0 < stream_limit <= counted or 0 < account_limit <= (counted if own_tier is None else alike):
            raise ApiError(ErrorCode.MAX_CONSUMERS_REACHED)


def _low_memory_error(cause: str) -> ApiError:
    return ApiError(ErrorCode.INSUFFICIENT_RESOURCES, f"{ErrorCode.INSUFFICIENT_RESOURCES.description}: {cause}")


def find_consumer_limit(account: Account, config: StreamConfig, settings: NodeSettings) -> int:
    """Return how many consumers with its own replica count a stream can have, or a number below 1 for any."""
    limits = (account.limits_for(config.num_replicas) or _UNLIMITED).max_consumers, config.max_consumers
    default = 0 if config.name == MQTT_MESSAGES_STREAM else settings.options.limits.default_max_consumers
    return min((limit for limit in limits if limit > 0), default=default)


def _check_stream_count(account: Account, config: StreamConfig, replacing: Stream | None) -> None:
    """A replacement and the stream that it will replace count as one."""
    limit, tier = _require_limits(account, config).max_streams, account.tier(config.num_replicas)

    def is_in_tier(stream: Stream | None) -> bool:
        return stream is not None and account.tier(stream.config.num_replicas) == tier

    count = account.totals.count(tier) + account.pending_totals.count(tier)
    if is_in_tier(replacing) or not 0 < limit <= count:
        return
    pairs = sum(
        is_in_tier(each) and is_in_tier(account.streams.get(name)) for name, each in account.replacements.items()
    )
    if limit <= count - pairs:
        raise ApiError(ErrorCode.MAX_STREAMS_REACHED)


def _reserved_by_others(account: Account, config: StreamConfig, own: Stream | None) -> int:
    """Return what the streams other than `own` count against the limit that applies to `config`."""
    tier = account.tier(config.num_replicas)
    total = sum(
        totals.reserved(config.storage, tier, per_replica=account.is_tiered)
        for totals in (account.totals, account.pending_totals)
    )
    if own is not None and own.config.storage == config.storage and account.tier(own.config.num_replicas) == tier:
        total -= account.charged_bytes(own.config, own.config.reserved_bytes)
    return total


def _require_limits(account: Account, config: StreamConfig) -> AccountJetStream:
    limits = account.limits_for(config.num_replicas)
    if limits is None:
        raise ApiError(ErrorCode.NO_APPLICABLE_LIMITS)
    return limits
