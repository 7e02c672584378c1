"""Refuses to freeze a stream that would go on emptying a work queue.

A frozen stream keeps its mirror and sources. What it then took from a work queue would reach neither a worker nor its copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.migrate import freeze
from natsfleet.tools.migrate.journal import StreamRecord

ASSUMPTION_FLAG: Final = "--assume-no-work-queue"


class AccountStreams(NamedTuple):
    """The streams of one account that are about to be frozen."""

    js: JetStream
    streams: Mapping[str, StreamRecord]


class Origin(NamedTuple):
    """`api` is empty for a stream of the same account and domain."""

    name: str
    api: str


def has_external_origin(streams: Mapping[str, StreamRecord]) -> bool:
    """Return whether one of the streams copies from another account or domain."""
    return any(origin.api for record in streams.values() for origin in list_origins(record.config))


async def check_origins(accounts: Sequence[AccountStreams], *, is_assumed: bool) -> None:
    """Raise CommandError if a stream reads a work queue that keeps serving.

    An origin that cannot be asked counts as one, unless the user `is_assumed` to know better.
    """
    moving = {(name, record.created) for account in accounts for name, record in account.streams.items()}
    for js, streams in accounts:
        for name, record in streams.items():
            for origin in list_origins(record.config):
                if origin.api:
                    stream = await _fetch_external(js, origin, reader=name, is_assumed=is_assumed)
                else:
                    stream = None if origin.name in streams else await js.find_stream(origin.name)
                if stream is None or stream.config["retention"] != "workqueue":
                    continue
                if (stream.name, stream.created) not in moving and freeze.read_marker(stream) is None:
                    raise CommandError(_describe_work_queue(origin, reader=name))


def list_origins(config: JsonObject) -> Iterator[Origin]:
    """Yield the mirror or the sources in the configuration of a stream."""
    for origin in (config.get("mirror"), *(config.get("sources") or ())):
        if origin:
            yield Origin(origin["name"], (origin.get("external") or {}).get("api") or "")


async def _fetch_external(js: JetStream, origin: Origin, *, reader: str, is_assumed: bool) -> StreamInfo | None:
    """Return None if the origin does not exist, or is assumed to be no work queue."""
    subject = f"{origin.api}.STREAM.INFO.{origin.name}"
    try:
        return decode_json(await js.request(subject, b""), StreamInfo, bytes_max=js.response_bytes_max)
    except (ApiError, InvalidJsonError) as error:
        if is_assumed or (isinstance(error, ApiError) and error.err_code == ErrorCode.STREAM_NOT_FOUND):
            return None
        raise CommandError(
            f"stream {reader} reads {origin.name} through {origin.api}, and would keep emptying it if it is a work queue; "
            f"let this login request {subject}, or add {ASSUMPTION_FLAG} ({error})"
        ) from None


def _describe_work_queue(origin: Origin, *, reader: str) -> str:
    problem = f"stream {reader} would keep taking messages from the work queue {origin.name}"
    if not origin.api:
        return f"{problem}; add --stream {origin.name}"
    return (
        f"{problem} behind {origin.api}; move both with --accounts, or remove that origin from {reader} and add it to "
        "the copy afterwards"
    )
