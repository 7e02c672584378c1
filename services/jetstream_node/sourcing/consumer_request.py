"""Builds the consumer requests that a mirror or source sends to its origin."""

from __future__ import annotations

import json
import re
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamSource
from natsfleet.jetstream_node.sourcing.identity import build_identity_header
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.subjects import API_PREFIX
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.copy_requests import POSITION_KEY, build_copy_metadata
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.times import rfc3339

SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 22 * 3600 * SECOND_NS
INACTIVE_NS: Final = 10 * SECOND_NS
DOMAIN_HEARTBEAT_NS: Final = 10 * SECOND_NS
"""The link to another domain may be metered. This must stay below `HEARTBEAT_TIMEOUT_NS`, also of earlier releases."""
_DOMAIN_API: Final = re.compile(r"\$JS\.[^.]+\.API")


class ConsumerRequest(Struct, frozen=True, kw_only=True):
    """A request to create a hidden consumer on the stream `origin`."""

    subject: str
    headers: bytes
    origin: str
    config: ConsumerConfig

    def encode(self) -> bytes:
        """Encode the request body."""
        return json.dumps({"stream_name": self.origin, "config": to_json(self.config)}).encode()


def format_consumer_name(stream: Stream, source: StreamSource, *, account: str, domain: str) -> str:
    """Return the name under which an interest or work queue origin keeps the consumer."""
    stable_id = short_hash(encode_json([domain, account, stream.name, to_json(source)]).decode())
    return f"JS_{'SRC' if stream.config.mirror is None else 'MIRROR'}_{stable_id}"


def format_api_prefix(source: StreamSource) -> str:
    """Return what the subjects of the origin's API start with."""
    return f"{source.external.api}." if source.external.api else API_PREFIX


def format_api_subject(source: StreamSource, action: str, *tokens: str) -> str:
    """Return the subject of a `CONSUMER` request to the origin. Empty tokens are left out."""
    return f"{format_api_prefix(source)}CONSUMER.{action}.{'.'.join(filter(None, (source.name, *tokens)))}"


def format_opening_subject(source: StreamSource, consumer_name: str) -> str:
    """Return the subject of the request that creates the source's consumer, or resets the configured one."""
    if source.consumer.name:
        return format_api_subject(source, "RESET", source.consumer.name)
    filters = _list_filters(source)
    return format_api_subject(source, "CREATE", consumer_name, filters[0] if len(filters) == 1 else "")


def _list_filters(source: StreamSource) -> list[str]:
    filters = [transform.src for transform in source.subject_transforms if transform.src]
    return [source.filter_subject] if source.filter_subject and not filters else filters


def choose_heartbeat_ns(source: StreamSource) -> int:
    """Return the interval to ask for. An origin may set that of a consumer that takes acks to one second."""
    return DOMAIN_HEARTBEAT_NS if _DOMAIN_API.fullmatch(source.external.api) else SECOND_NS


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
    in_memory: bool = False,
    start_ns: int = 0,
    removals: str = "",
    is_full: bool = False,
) -> ConsumerRequest:
    """Build the request for a consumer that starts after `last_seq`, or at the time `start_ns` if that is given.

    `token` must be unique. A mirror of a bucket asks for `removals`, and for those first if it `is_full`.

    A source requires the origin to have this `identity`, since a recreated stream holds different messages. A mirror
    cannot start over, so it sends none.

    The consumer name is stable, so that an interest or work queue origin can keep the consumer. Without
    `supports_sourcing`, each request uses a new name. `in_memory` matches a consumer that an earlier release created.
    """
    kind, letter = ("mirror", "M") if stream.config.mirror is not None else ("src", "S")
    deliver = f"{source.external.deliver or '$JS'}.{letter}.{token}"
    name = format_consumer_name(stream, source, account=account, domain=domain)
    if not supports_sourcing:
        name = f"JS_{kind.upper()}_{token}"
    filters = _list_filters(source)
    config = ConsumerConfig(
        name=name,
        deliver_subject=deliver,
        ack_wait=ACK_WAIT_NS,
        max_deliver=1,
        filter_subject=filters[0] if len(filters) == 1 else "",
        filter_subjects=tuple(filters) if len(filters) > 1 else (),
        flow_control=True,
        idle_heartbeat=choose_heartbeat_ns(source),
        inactive_threshold=INACTIVE_NS,
        num_replicas=int(in_memory),
        mem_storage=in_memory,
        direct=True,
        sourcing=supports_sourcing,
        metadata={
            f"_nats.{kind}.stream": stream.name,
            f"_nats.{kind}.acc": account,
            **({f"_nats.{kind}.domain": domain} if domain else {}),
            **build_copy_metadata(removals=removals, is_full=is_full),
        },
    )
    if last_seq and kind == "src" and source.external.api:
        config = replace(config, metadata={**config.metadata, POSITION_KEY: str(last_seq)})
    if start_ns:
        config = replace(config, deliver_policy="by_start_time", opt_start_time=rfc3339(start_ns))
    elif start_seq := (last_seq + 1 if last_seq else source.opt_start_seq):
        config = replace(config, deliver_policy="by_start_sequence", opt_start_seq=start_seq)
    elif source.opt_start_time:
        config = replace(config, deliver_policy="by_start_time", opt_start_time=source.opt_start_time)
    return ConsumerRequest(
        subject=format_opening_subject(source, name),
        headers=build_identity_header(identity) if identity and supports_sourcing and kind == "src" else b"",
        origin=source.name,
        config=config,
    )
