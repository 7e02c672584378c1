"""Consumers that feed a mirror or source, on the origin side.

Their create requests set `direct` and `sourcing`. With limits retention, each request creates a new consumer. With
interest or work queue retention, one durable consumer is reused, and messages are removed once the destination confirms
it has stored them.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from natsfleet.jetstream_node.consumers.defaults import SECOND_NS
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.wire.copy_requests import (
    TIERED_KEY,
    CopyRequest,
    build_copy_metadata,
    replace_copy_metadata,
    select_copy_metadata,
)


def adapt_config(config: ConsumerConfig, *, stream: Stream, token: str) -> ConsumerConfig:
    """Adapt a sourcing consumer's configuration to the stream's retention policy. `token` makes its name unique."""
    is_internal = config.direct
    if is_internal and config.sourcing and config.name:
        if stream.config.retention == "limits":
            if stream.config.storage_tier:
                config = replace(config, metadata={**config.metadata, TIERED_KEY: "1"})
            return replace(config, name=f"{config.name}-{token}")
        config = replace(
            config,
            durable_name=config.name,
            direct=False,
            ack_policy="flow_control",
            ack_wait=0,
            idle_heartbeat=SECOND_NS,
            max_deliver=0,
            inactive_threshold=0,
            num_replicas=0,  # earlier releases ask for 1, which a replicated origin does not allow
        )
    existing = stream.consumers.get(config.durable_name) if resumes_at_ack_floor(config) else None
    if existing is None:
        return config
    # The requested start position applies only to a new consumer.
    return replace(
        config,
        deliver_policy=existing.config.deliver_policy,
        opt_start_seq=existing.config.opt_start_seq,
        opt_start_time=existing.config.opt_start_time,
        mem_storage=existing.config.mem_storage if is_internal else config.mem_storage,
        idle_heartbeat=existing.config.idle_heartbeat if is_internal else config.idle_heartbeat,
    )


def follow_copy_request(config: ConsumerConfig, request: CopyRequest | None, *, stream: Stream) -> ConsumerConfig:
    """Return the configuration with which an existing consumer sends the notices that its copy asks for, or none."""
    if request is None or config.ack_policy != "flow_control":
        return _set_copy_metadata(config, {})
    removals = request.removals if find_restart_seq(config, stream=stream) else ""
    return _set_copy_metadata(config, build_copy_metadata(removals=removals, is_full=request.is_full))


def keep_copy_request(config: ConsumerConfig, *, existing: ConsumerConfig) -> ConsumerConfig:
    """Return a user's update of an existing consumer. Its copy would take the end of its notices for a lost tail."""
    return _set_copy_metadata(config, existing.metadata)


def _set_copy_metadata(config: ConsumerConfig, wanted: Mapping[str, str]) -> ConsumerConfig:
    if select_copy_metadata(config.metadata) == select_copy_metadata(wanted):
        return config
    return replace(config, metadata=replace_copy_metadata(config.metadata, wanted))


def find_restart_seq(config: ConsumerConfig, *, stream: Stream) -> int:
    """Return the sequence from which an existing consumer can deliver all its messages again, or 0 if it cannot."""
    if stream.config.retention != "limits" or config.deliver_policy not in ("all", "by_start_sequence"):
        return 0
    return max(config.opt_start_seq, 1)


def resumes_at_ack_floor(config: ConsumerConfig) -> bool:
    """Return whether a repeated create request restarts this consumer after its ack floor."""
    return bool(config.sourcing and config.durable_name)
