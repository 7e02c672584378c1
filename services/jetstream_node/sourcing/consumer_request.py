"""Builds the consumer create request that a mirror or source sends to its origin."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.schema.config import Config
from services.jetstream_node.sourcing.identity import build_identity_header
from services.jetstream_node.streams.registry import Stream
from services.jetstream_node.streams.subjects import API_PREFIX, short_hash
from services.shared.wire.json_text import encode_json

SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 22 * 3600 * SECOND_NS
INACTIVE_NS: Final = 10 * SECOND_NS


class ConsumerRequest(Struct, frozen=True, kw_only=True):
    """A request to create a hidden consumer that delivers to the subject `deliver`."""

    subject: str
    headers: bytes
    body: dict[str, Any]
    deliver: str


def list_sources(config: Config) -> list[Config]:
    """Return a stream's sources, or its mirror as a one-element list."""
    return [config["mirror"]] if config["mirror"] is not None else list(config["sources"])


def build_consumer_request(
    stream: Stream,
    source: Config,
    *,
    last_seq: int,
    identity: str,
    account: str,
    domain: str,
    token: str,
    supports_sourcing: bool = True,
) -> ConsumerRequest:
    """Build the request for a consumer that starts after `last_seq`. `token` must be unique.

    A source requires the origin to have this `identity`, since a recreated stream holds different messages. A mirror
    cannot start over, so it sends none.

    The consumer name is stable, so that an interest or work queue origin can keep the consumer. Without
    `supports_sourcing`, each request uses a new name.
    """
    kind, letter = ("mirror", "M") if stream.config["mirror"] is not None else ("src", "S")
    external = source.get("external") or {}
    deliver = f"{external.get('deliver') or '$JS'}.{letter}.{token}"
    stable_id = short_hash(encode_json([domain, account, stream.name, source]).decode())
    name = f"JS_{kind.upper()}_{stable_id if supports_sourcing else token}"
    config: dict[str, Any] = {
        "name": name,
        "deliver_subject": deliver,
        "ack_policy": "none",
        "ack_wait": ACK_WAIT_NS,
        "max_deliver": 1,
        "replay_policy": "instant",
        "flow_control": True,
        "idle_heartbeat": SECOND_NS,
        "inactive_threshold": INACTIVE_NS,
        "num_replicas": 1,
        "mem_storage": True,
        "direct": True,
        **({"sourcing": True} if supports_sourcing else {}),
        "metadata": {
            f"_nats.{kind}.stream": stream.name,
            f"_nats.{kind}.acc": account,
            **({f"_nats.{kind}.domain": domain} if domain else {}),
        },
        **_start_position(source, last_seq),
    }
    filters = [transform["src"] for transform in source.get("subject_transforms") or () if transform.get("src")]
    filters = filters or [source["filter_subject"]] if source.get("filter_subject") or filters else []
    tokens = [source["name"], name]
    if len(filters) == 1:
        config["filter_subject"] = filters[0]
        tokens.append(filters[0])
    elif filters:
        config["filter_subjects"] = filters
    api = f"{external['api']}." if external.get("api") else API_PREFIX
    return ConsumerRequest(
        subject=f"{api}CONSUMER.CREATE.{'.'.join(tokens)}",
        headers=build_identity_header(identity) if supports_sourcing and kind == "src" else b"",
        body={"stream_name": source["name"], "config": config},
        deliver=deliver,
    )


def _start_position(source: Config, last_seq: int) -> dict[str, Any]:
    if last_seq:
        return {"deliver_policy": "by_start_sequence", "opt_start_seq": last_seq + 1}
    if source.get("opt_start_seq"):
        return {"deliver_policy": "by_start_sequence", "opt_start_seq": source["opt_start_seq"]}
    if source.get("opt_start_time"):
        return {"deliver_policy": "by_start_time", "opt_start_time": source["opt_start_time"]}
    return {"deliver_policy": "all"}


def build_source_info(
    source: Config, state: dict[str, Any], error: dict[str, Any] | None, *, is_mirror: bool
) -> Config:
    """Build the stream info entry of one mirror or source."""
    position = {} if is_mirror or not state["seq"] else {"seq": state["seq"]}
    options = {key: source[key] for key in ("external", "filter_subject", "subject_transforms") if source.get(key)}
    return {
        "name": source["name"],
        "lag": state["lag"],
        **position,
        "active": state["active"],
        **options,
        **({"error": error} if error else {}),
    }
