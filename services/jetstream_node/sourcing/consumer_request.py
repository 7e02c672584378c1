"""Builds the consumer create request that a mirror or source sends to its origin."""

from __future__ import annotations

import json
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.stream_config import StreamConfig, StreamSource
from services.jetstream_node.sourcing.identity import build_identity_header
from services.jetstream_node.storage.queries import SourceView
from services.jetstream_node.streams.registry import Stream
from services.jetstream_node.streams.subjects import API_PREFIX, short_hash
from services.shared.wire.json_text import encode_json

SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 22 * 3600 * SECOND_NS
INACTIVE_NS: Final = 10 * SECOND_NS


class ConsumerRequest(Struct, frozen=True, kw_only=True):
    """A request to create a hidden consumer on the stream `origin`."""

    subject: str
    headers: bytes
    origin: str
    config: ConsumerConfig

    def encode(self) -> bytes:
        """Encode the request body."""
        return json.dumps({"stream_name": self.origin, "config": to_json(self.config)}).encode()


def list_sources(config: StreamConfig) -> list[StreamSource]:
    """Return a stream's sources, or its mirror as a one-element list."""
    return [config.mirror] if config.mirror is not None else list(config.sources)


def build_consumer_request(
    stream: Stream,
    source: StreamSource,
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
    kind, letter = ("mirror", "M") if stream.config.mirror is not None else ("src", "S")
    deliver = f"{source.external.deliver or '$JS'}.{letter}.{token}"
    stable_id = short_hash(encode_json([domain, account, stream.name, to_json(source)]).decode())
    name = f"JS_{kind.upper()}_{stable_id if supports_sourcing else token}"
    filters = [transform.src for transform in source.subject_transforms if transform.src]
    if not filters and source.filter_subject:
        filters = [source.filter_subject]
    config = ConsumerConfig(
        name=name,
        deliver_subject=deliver,
        ack_wait=ACK_WAIT_NS,
        max_deliver=1,
        filter_subject=filters[0] if len(filters) == 1 else "",
        filter_subjects=filters if len(filters) > 1 else [],
        flow_control=True,
        idle_heartbeat=SECOND_NS,
        inactive_threshold=INACTIVE_NS,
        num_replicas=1,
        mem_storage=True,
        direct=True,
        sourcing=supports_sourcing,
        metadata={
            f"_nats.{kind}.stream": stream.name,
            f"_nats.{kind}.acc": account,
            **({f"_nats.{kind}.domain": domain} if domain else {}),
        },
    )
    if start_seq := (last_seq + 1 if last_seq else source.opt_start_seq):
        config = replace(config, deliver_policy="by_start_sequence", opt_start_seq=start_seq)
    elif source.opt_start_time:
        config = replace(config, deliver_policy="by_start_time", opt_start_time=source.opt_start_time)
    api = f"{source.external.api}." if source.external.api else API_PREFIX
    return ConsumerRequest(
        subject=f"{api}CONSUMER.CREATE.{'.'.join(filter(None, (source.name, name, config.filter_subject)))}",
        headers=build_identity_header(identity) if supports_sourcing and kind == "src" else b"",
        origin=source.name,
        config=config,
    )


def build_source_info(
    source: StreamSource, state: SourceView, error: JsonObject | None, *, is_mirror: bool
) -> JsonObject:
    """Build the stream info entry of one mirror or source."""
    position = {} if is_mirror or not state.seq else {"seq": state.seq}
    encoded = to_json(source)
    options = {key: encoded[key] for key in ("external", "filter_subject", "subject_transforms") if encoded.get(key)}
    return {
        "name": source.name,
        "lag": state.lag,
        **position,
        "active": state.active,
        **options,
        **({"error": error} if error else {}),
    }
