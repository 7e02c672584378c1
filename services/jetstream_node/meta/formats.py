"""Decides which stored format the cluster writes, and which features need a newer one (docs/formats.md)."""

from __future__ import annotations

from typing import Final

from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.jetstream_values import ORDER_KEY, SYNC_INTERVAL_KEY
from services.shared.wire.stored_formats import (
    KEY_ORDER_FORMAT,
    SCHEDULES_FORMAT,
    SOURCING_FORMAT,
    SYNC_INTERVAL_FORMAT,
)

HOW_TO_FINALIZE: Final = "with `natsfleet admin finalize NODE`, or restart with `fleet { auto_finalize: true }`"


def require_format(machine: MetaStateMachine, version: int, feature: str) -> None:
    """Raise ApiError unless the cluster was finalized at `version` or later."""
    if machine.store_format < version:
        raise ApiError(
            ErrorCode.API_LEVEL_REQUIRED,
            f"stored format {version} is required for {feature}, but format {machine.store_format} is in use; "
            f"finalize the upgrade {HOW_TO_FINALIZE}",
        )


def check_stream_format(machine: MetaStateMachine, config: StreamConfig) -> None:
    """Raise ApiError if the configuration uses a feature that the finalized format cannot store."""
    if config.allow_msg_schedules:
        require_format(machine, SCHEDULES_FORMAT, "message schedules")
    if SYNC_INTERVAL_KEY in config.metadata:
        require_format(machine, SYNC_INTERVAL_FORMAT, "a stream's sync interval")
    if any(origin is not None and origin.consumer.name for origin in (config.mirror, *config.sources)):
        require_format(machine, SOURCING_FORMAT, "sourcing from an existing consumer")


def check_consumer_format(machine: MetaStateMachine, config: ConsumerConfig) -> None:
    """Raise ApiError if the finalized format would ignore the consumer's order."""
    if ORDER_KEY in config.metadata:
        require_format(machine, KEY_ORDER_FORMAT, "consumers that are ordered by key")
