"""Checks the settings in a consumer's metadata against the state of the cluster."""

from __future__ import annotations

from typing import Final

from natsfleet.jetstream_node.consumers.metadata import check_order_key, check_target, invalid_setting, parse_target
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams.guarantees import parse_interval_ns
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import CONSUMER_KEYS, DELAY_KEY, TARGET_KEY, describe_new_unknown_key

TARGET_WAIT_S: Final = 2.0
"""How long to wait for an unknown target. Another node may have just confirmed its creation."""


class UnknownTargetError(ApiError):
    """This node does not know the stream for dead letters yet."""


class MetadataCheck:
    """Runs before a consumer is created or updated."""

    def __init__(self, meta: MetaStore, *, standalone: bool, has_system_account: bool) -> None:
        self._meta = meta
        self._standalone = standalone
        self._has_system_account = has_system_account

    def check(self, account: Account, stream: Stream, config: ConsumerConfig, *, has_waited: bool) -> None:
        """Raise ApiError if the settings are invalid or cannot take effect.

        Unless the caller `has_waited` with `wait_for_target`, an unknown target in a cluster raises UnknownTargetError.
        """
        existing = stream.consumers.get(config.name)
        if not is_staged(stream.config):  # a migration copies metadata as it is
            kept = existing.config.metadata if existing else ()
            if problem := describe_new_unknown_key(config.metadata, known=CONSUMER_KEYS, existing=kept):
                raise invalid_setting(problem)
            if DELAY_KEY in config.metadata and parse_interval_ns(config.metadata[DELAY_KEY]) <= 0:
                raise invalid_setting(f'{DELAY_KEY} must be a positive duration such as "90s" or "24h"')
        check_order_key(config)
        name = parse_target(config, origin=stream.name)
        if name is None:
            return
        if not self._has_system_account:
            raise invalid_setting("dead letters require a system account")
        if existing is not None and existing.config.metadata.get(TARGET_KEY) == name:
            return  # an application that declares its consumer at start-up must not depend on the target
        target = account.streams.get(name)
        if target is None and not (self._standalone or has_waited):
            raise UnknownTargetError(ErrorCode.STREAM_NOT_FOUND)
        check_target(name, target.config if target else None)

    async def wait_for_target(self, account: Account, config: ConsumerConfig) -> None:
        """Wait briefly for the stream that is to take a consumer's dead letters."""
        await self._meta.wait_for(lambda: config.metadata[TARGET_KEY] in account.streams, timeout_s=TARGET_WAIT_S)
