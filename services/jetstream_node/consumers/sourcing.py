"""Consumers that feed a mirror or source, on the origin side.

Their create requests set `direct` and `sourcing`. With limits retention, each request creates a new consumer. With
interest or work queue retention, one durable consumer is reused, and messages are removed once the destination confirms
it has stored them.
"""

from __future__ import annotations

from msgspec.structs import replace

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.stream_config import StreamConfig


def adapt_config(config: ConsumerConfig, *, stream: StreamConfig, token: str) -> ConsumerConfig:
    """Adapt a sourcing consumer's configuration to the stream's retention policy. `token` makes its name unique."""
    if not (config.direct and config.sourcing):
        return config
    name = config.name
    if stream.retention == "limits":
        return replace(config, name=name and f"{name}-{token}")
    return replace(
        config,
        name=name or token,
        durable_name=name or token,
        direct=False,
        ack_policy="flow_control",
        ack_wait=0,
        max_deliver=0,
        inactive_threshold=0,
        # Resume after the ack floor, ignoring the requested start position.
        deliver_policy="all",
        opt_start_seq=0,
        opt_start_time="",
    )


def resumes_at_ack_floor(config: ConsumerConfig) -> bool:
    """Return whether a repeated create request restarts this consumer after its ack floor."""
    return bool(config.sourcing and config.durable_name)
