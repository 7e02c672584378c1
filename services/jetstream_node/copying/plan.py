"""What a stream that copies another one asks of it (reference: jetstream 5.4). Pure."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.accounts import Stream
from services.jetstream_node.configs import Config
from services.jetstream_node.copying.identity import asked_identity
from services.jetstream_node.subjects import API, short_hash
from services.shared.wire.json_text import compact

SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 22 * 3600 * SECOND_NS
INACTIVE_NS: Final = 10 * SECOND_NS


class Order(Struct, frozen=True, kw_only=True):
    """A hidden consumer to be made: where, how, and where its messages come."""

    subject: str
    headers: bytes
    body: dict[str, Any]
    deliver: str


def sources_of(config: Config) -> list[Config]:
    """What a stream copies: one stream, or several."""
    return [config["mirror"]] if config["mirror"] is not None else list(config["sources"])


def order_of(
    stream: Stream,
    source: Config,
    *,
    taken: int,
    identity: str,
    account: str,
    domain: str,
    token: str,
    known: bool = True,
) -> Order:
    """The consumer that goes on behind message `taken`. `token` is a word that nobody has used.

    Its stream must have this `identity`: another one of the same name has other messages. Mirrors cannot begin again.

    Its name stays: where messages go once they are taken, the origin keeps it for this copy. An origin that does not know of
    that (`known`) makes another consumer each time.
    """
    kind, letter = ("mirror", "M") if stream.config["mirror"] is not None else ("src", "S")
    external = source.get("external") or {}
    deliver = f"{external.get('deliver') or '$JS'}.{letter}.{token}"
    own = short_hash(compact([domain, account, stream.name, source]).decode())
    name = f"JS_{kind.upper()}_{own if known else token}"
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
        **({"sourcing": True} if known else {}),
        "metadata": {
            f"_nats.{kind}.stream": stream.name,
            f"_nats.{kind}.acc": account,
            **({f"_nats.{kind}.domain": domain} if domain else {}),
        },
        **_start(source, taken),
    }
    filters = [transform["src"] for transform in source.get("subject_transforms") or () if transform.get("src")]
    filters = filters or [source["filter_subject"]] if source.get("filter_subject") or filters else []
    words = [source["name"], name]
    if len(filters) == 1:
        config["filter_subject"] = filters[0]
        words.append(filters[0])
    elif filters:
        config["filter_subjects"] = filters
    api = f"{external['api']}." if external.get("api") else API
    return Order(
        subject=f"{api}CONSUMER.CREATE.{'.'.join(words)}",
        headers=asked_identity(identity) if known and kind == "src" else b"",
        body={"stream_name": source["name"], "config": config},
        deliver=deliver,
    )


def _start(source: Config, taken: int) -> dict[str, Any]:
    if taken:
        return {"deliver_policy": "by_start_sequence", "opt_start_seq": taken + 1}
    if source.get("opt_start_seq"):
        return {"deliver_policy": "by_start_sequence", "opt_start_seq": source["opt_start_seq"]}
    if source.get("opt_start_time"):
        return {"deliver_policy": "by_start_time", "opt_start_time": source["opt_start_time"]}
    return {"deliver_policy": "all"}


def shown_copy(source: Config, copy: dict[str, Any], error: dict[str, Any] | None, *, is_mirror: bool) -> Config:
    """What stream info says of a source."""
    seen = {} if is_mirror or not copy["seq"] else {"seq": copy["seq"]}
    about = {
        member: source[member] for member in ("external", "filter_subject", "subject_transforms") if source.get(member)
    }
    return {
        "name": source["name"], "lag": copy["lag"], **seen, "active": copy["active"], **about,
        **({"error": error} if error else {}),
    }  # fmt: skip
