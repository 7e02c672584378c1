"""The `mqtt` block with its defaults applied, and where an account keeps its streams."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.units import SECOND

ACK_WAIT_NS: Final = 30 * SECOND
TIMEOUT_NS: Final = 5 * SECOND
MAX_ACK_PENDING: Final = 1024
REPLICAS: Final = 3


class Settings(Struct, frozen=True, kw_only=True):
    """`replicas` are the replica counts to try for a new stream, best first."""

    api_prefix: str
    replicas: range
    timeout_ns: int
    ack_wait_ns: int
    max_ack_pending: int
    consumer_memory_storage: bool
    consumer_inactive_threshold_ns: int
    max_payload_bytes: int


def compile_settings(options: Options, *, account: str) -> Settings:
    mqtt = options.mqtt or MqttOptions()
    domain = options.default_js_domain.get(account) or mqtt.js_domain
    return Settings(
        api_prefix=f"$JS.{domain}.API." if domain else "$JS.API.",
        replicas=_replicas(options, is_remote=domain not in ("", options.js_domain.name)),
        timeout_ns=mqtt.js_api_timeout_ns or TIMEOUT_NS,
        ack_wait_ns=mqtt.ack_wait_ns or ACK_WAIT_NS,
        max_ack_pending=mqtt.max_ack_pending or MAX_ACK_PENDING,
        consumer_memory_storage=mqtt.consumer_memory_storage,
        consumer_inactive_threshold_ns=mqtt.consumer_inactive_threshold_ns,
        max_payload_bytes=options.max_payload_bytes,
    )


def _replicas(options: Options, *, is_remote: bool) -> range:
    """Without `stream_replicas`, use as many as JetStream can place. A node that lists its routes needs them all up."""
    if options.mqtt is not None and (configured := options.mqtt.stream_replicas) > 0:
        return range(configured, configured - 1, -1)
    routes = options.cluster.routes if options.cluster is not None else ()
    fewest = 1 if is_remote or options.jetstream is None else min(max(len(routes), 1), REPLICAS)
    return range(REPLICAS, fewest - 1, -1)
