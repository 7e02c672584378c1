"""Creates the consumers for a site's mirrors. The site has no right to the hub's API, and reads only what it may."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError
from natsfleet.shared.config.copy_rules import EVERYTHING
from natsfleet.shared.config.mirror_rules import MirrorRight
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.copy_requests import select_copy_metadata
from natsfleet.shared.wire.edge import format_downward_prefix
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

REQUEST_BYTES_MAX: Final = 16 << 10
TIMEOUT_S: Final = 5.0
INACTIVE_NS: Final = 10 * SECOND
OWNER_KEY: Final = "_nats.fleet.mirror"
"""In a consumer's metadata, tells the mirrors of one site apart."""


class _Choices(msgspec.Struct, frozen=True, omit_defaults=True):
    """The fields of a consumer's configuration that the site may set."""

    deliver_subject: str
    deliver_policy: str = ""
    opt_start_seq: int = 0
    opt_start_time: str = ""
    filter_subject: str = ""
    filter_subjects: tuple[str, ...] = ()
    idle_heartbeat: int = 0
    metadata: dict[str, str] = {}
    """The hub reads it, and writes the consumer's metadata itself."""


class _Config(msgspec.Struct, frozen=True):
    filter_subject: str = ""
    filter_subjects: tuple[str, ...] = ()
    metadata: dict[str, str] = {}


class _Consumer(msgspec.Struct, frozen=True):
    config: _Config
    push_bound: bool = False


class _Request(msgspec.Struct, frozen=True):
    stream_name: str
    config: _Choices


class MirrorResponse(NamedTuple):
    headers: bytes
    payload: bytes


def find_mirror_key(body: bytes) -> str | None:
    """Return a text that is the same for all requests of one of a site's mirrors, or None if the body is not valid."""
    try:
        request = decode_json(body, _Request, bytes_max=REQUEST_BYTES_MAX)
    except InvalidJsonError:
        return None
    return f"{_identify_mirror(request.config)} {request.stream_name}"


async def open_mirror(
    client: JetStreamClient, site: str, allowed: Mapping[str, MirrorRight], body: bytes
) -> MirrorResponse | None:
    """Replace the consumer of one of the site's mirrors. `allowed` has the site's rights, by stream.

    Return None, or raise StoreError, if JetStream does not respond.
    """
    try:
        return await _open(client, site, allowed, body)
    except RejectedError as error:
        details = {"code": 400, "err_code": error.err_code or ErrorCode.BAD_REQUEST, "description": str(error)}
        kind = "io.nats.jetstream.api.v1.consumer_create_response"
        return MirrorResponse(b"", msgspec.json.encode({"type": kind, "error": details}))


async def _open(
    client: JetStreamClient, site: str, allowed: Mapping[str, MirrorRight], body: bytes
) -> MirrorResponse | None:
    try:
        request = decode_json(body, _Request, bytes_max=REQUEST_BYTES_MAX)
    except InvalidJsonError as error:
        raise RejectedError(f"this is not the request of a mirror: {error}") from None
    stream, choices, prefix = request.stream_name, request.config, format_downward_prefix(site)
    if stream not in allowed:
        raise RejectedError("the hub's edge block does not let this site mirror the stream")
    if not allowed[stream].allows(_list_filters(choices)):
        filters = ", ".join(allowed[stream].filters)
        raise RejectedError(f"the hub's edge block lets this site mirror only these subjects of the stream: {filters}")
    if not (choices.deliver_subject.startswith(f"{prefix}.") and is_valid_literal_subject(choices.deliver_subject)):
        raise RejectedError(f"the deliver prefix of this site's mirrors must be {prefix}")
    if (info := await client.find_stream(stream)) is None:
        raise RejectedError("stream not found", err_code=ErrorCode.STREAM_NOT_FOUND)
    if info.config.get("retention") != "limits":
        raise RejectedError("a site can mirror only a stream with limits retention, from which reading removes nothing")
    owner = _identify_mirror(choices)
    name = await _free_consumer_name(client, stream, allowed[stream].consumers, owner)
    metadata = {"_nats.mirror.domain": site, OWNER_KEY: owner} | select_copy_metadata(choices.metadata)
    config = msgspec.to_builtins(choices) | {
        "name": name,
        "ack_policy": "none",
        "max_deliver": 1,
        "flow_control": True,
        "idle_heartbeat": max(choices.idle_heartbeat, SECOND),
        "inactive_threshold": INACTIVE_NS,
        "direct": True,
        "metadata": metadata,
    }
    payload = msgspec.json.encode({"stream_name": stream, "config": config})
    found = await client.request(f"{client.prefix}CONSUMER.CREATE.{stream}.{name}", payload, timeout_s=TIMEOUT_S)
    return MirrorResponse(found[0].headers, found[0].payload) if found else None


async def remove_forbidden_consumers(
    client: JetStreamClient, stream: str, names: Iterable[str], right: MirrorRight
) -> None:
    """Delete those of a site's consumers that read more than `right` allows. Raise StoreError."""
    try:
        for name in names:
            endpoint = f"CONSUMER.INFO.{stream}.{name}"
            found = await client.find(_Consumer, endpoint, missing=ErrorCode.CONSUMER_NOT_FOUND)
            if found is not None and not right.allows(_list_filters(found.config)):
                await client.delete_consumer(stream, name)
    except RejectedError as error:
        if error.err_code != ErrorCode.STREAM_NOT_FOUND:
            raise


def _list_filters(config: _Choices | _Config) -> list[str]:
    filters = [config.filter_subject] if config.filter_subject else []
    return [*filters, *config.filter_subjects] or [EVERYTHING]


def _identify_mirror(choices: _Choices) -> str:
    """Older releases of nats-server do not name the mirror, so its filters count too."""
    name = choices.metadata.get("_nats.mirror.stream", "")
    return short_hash(msgspec.json.encode([name, choices.filter_subject, choices.filter_subjects]).decode())


async def _free_consumer_name(client: JetStreamClient, stream: str, names: Sequence[str], owner: str) -> str:
    """Return a name that is unused, or whose consumer was the mirror's own or idle and is now deleted."""
    idle = list[str]()
    for name in names:
        found = await client.find(_Consumer, f"CONSUMER.INFO.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)
        if found is None:
            return name
        if found.config.metadata.get(OWNER_KEY, owner) == owner:
            await client.delete_consumer(stream, name)
            return name
        if not found.push_bound:
            idle.append(name)
    if not idle:
        raise RejectedError(
            f"a site can have {len(names)} mirrors of this stream; add further ones to the hub's template",
            err_code=ErrorCode.MAX_CONSUMERS_REACHED,
        )
    await client.delete_consumer(stream, idle[0])
    return idle[0]
