"""Enforcement of server and account limits on new streams and consumers."""

from __future__ import annotations

from collections.abc import Collection

from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.settings import NodeSettings
from services.shared.config.options.accounts import AccountJetStream
from services.shared.wire.jetstream_errors import ErrorCode


class Capacity:
    """This node's limits across all accounts. In a cluster, placement checks node capacity instead."""

    def __init__(self, accounts: Collection[Account], settings: NodeSettings) -> None:
        self._accounts = accounts
        self._settings = settings

    def check_stream(self, account: Account, config: StreamConfig, *, replacing: Stream | None = None) -> None:
        """Raise ApiError if the stream would exceed a count or storage limit."""
        limits = account.limits or AccountJetStream()
        storage, max_bytes = config.storage, config.max_bytes
        if replacing is None and 0 <= limits.max_streams <= len(account.streams):
            raise ApiError(ErrorCode.MAX_STREAMS_REACHED)
        if limits.max_bytes_required and max_bytes <= 0:
            raise ApiError(ErrorCode.MAX_BYTES_REQUIRED)
        in_memory = storage == "memory"
        stream_limit = limits.memory_max_stream_bytes if in_memory else limits.file_max_stream_bytes
        if stream_limit > 0 and not 0 < max_bytes <= stream_limit:
            raise ApiError(ErrorCode.MAX_BYTES_OVER_LIMIT)
        extra_bytes = _reserved_bytes(config) - (_reserved_bytes(replacing.config) if replacing is not None else 0)
        if extra_bytes <= 0:
            return
        account_limit = limits.max_memory_bytes if in_memory else limits.max_file_bytes
        server_limit = self._settings.memory_bytes if in_memory else self._settings.file_bytes
        reserved = sum(other.reserved_bytes(storage) for other in self._accounts)
        exceeds_server_limit = self._settings.standalone and server_limit < reserved + extra_bytes
        if 0 <= account_limit < account.reserved_bytes(storage) + extra_bytes or exceeds_server_limit:
            raise ApiError(ErrorCode.INSUFFICIENT_MEMORY if in_memory else ErrorCode.INSUFFICIENT_STORAGE)

    def check_consumer(self, account: Account, stream: Stream, name: str) -> None:
        """Raise ApiError if the stream has reached its consumer limit."""
        stream_limit = stream.config.max_consumers
        account_limit = account.limits.max_consumers if account.limits is not None else -1
        max_consumers = next(
            (
                limit
                for limit in (stream_limit, account_limit, self._settings.options.limits.default_max_consumers)
                if limit > 0
            ),
            0,
        )
        if not max_consumers or len(stream.consumers) + len(stream.pending_consumers) < max_consumers:
            return
        # Direct consumers of mirrors and sources do not count. Scan only near the limit, as there may be thousands of
        # consumers.
        if sum(not config.direct for config in stream.other_consumer_configs(name)) >= max_consumers:
            raise ApiError(ErrorCode.MAX_CONSUMERS_REACHED)


def _reserved_bytes(config: StreamConfig) -> int:
    """Return `max_bytes` times the replica count, or 0 for an unlimited stream."""
    return max(config.max_bytes, 0) * config.num_replicas
