"""Stops and resumes publishes and deliveries on the source. No message is deleted there.

Before a stream is changed it gets a marker in its metadata, so that the change can be undone without the state file.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import StreamInfo, StreamState
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.command import progress
from natsfleet.tools.migrate.journal import StreamRecord

FROZEN_PREFIX: Final = "_MIGRATED."
PAUSED_UNTIL: Final = "2200-01-01T00:00:00Z"
MARKER_KEY: Final = "natsfleet-migration"
POLL_S: Final = 0.1


class Marker(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a frozen stream had before, and how far its migration is.

    `paused` has the `pause_until` of the consumers that were paused already. `at_cutover` is set before the stream on
    `target` starts to serve; `copy_created` then identifies that stream.
    """

    target: str
    subjects: list[str] | None = None
    subject_transform: JsonObject | None = None
    paused: dict[str, str] = {}
    at_cutover: StreamState | None = None
    copy_created: str = ""
    is_verified: bool = False


def read_marker(stream: StreamInfo) -> Marker | None:
    """Return the marker of a stream that a migration has frozen."""
    try:
        text = stream.metadata.get(MARKER_KEY)
        return None if text is None else decode_json(text.encode(), Marker)
    except InvalidJsonError as error:
        raise CommandError(f"the metadata key {MARKER_KEY} of stream {stream.name} is damaged: {error}") from None


async def read_original(js: JetStream, stream: StreamInfo) -> StreamRecord:
    """Return a stream and its consumers as they were before any migration froze them."""
    name, config, marker = stream.name, stream.config, read_marker(stream)
    consumers = {item.name: item.config for item in await js.consumers(name)}
    paused = [consumer for consumer, each in consumers.items() if each.get("pause_until") == PAUSED_UNTIL]
    if marker is None and FROZEN_PREFIX + name in (config.get("subjects") or ()):
        raise CommandError(
            f"stream {name} was frozen by another migration; resume that one with its state file, or restore the "
            f"subjects with `nats stream edit {name} --subjects ...`"
        )
    if marker is None and paused:
        raise CommandError(
            f"another migration has paused consumer {name} > {paused[0]}; resume that one with its state file, or run "
            f"`nats consumer resume {name} {paused[0]}`"
        )
    if marker is not None:
        metadata = {key: value for key, value in stream.metadata.items() if key != MARKER_KEY}
        config = config | {"subjects": marker.subjects, "subject_transform": marker.subject_transform}
        config["metadata"] = metadata
        for consumer in paused:
            consumers[consumer] = consumers[consumer] | {"pause_until": marker.paused.get(consumer)}
    return StreamRecord(stream.created, config, consumers)


async def pause_consumers(source: JetStream, streams: Mapping[str, StreamRecord], *, target: str) -> None:
    """Mark the streams and stop their deliveries. Publishers are not affected."""
    if not source.can_pause:
        progress(
            "  warning: nats-server 2.10 cannot pause consumers; messages it delivers from now on will be redelivered"
        )
    for name, record in streams.items():
        await _set_marker(source, name, _build_marker(record, target=target))
    for name, record in streams.items():
        for consumer in record.consumers:
            await _pause(source, name, consumer, PAUSED_UNTIL)


async def wait_for_acks(source: JetStream, streams: Mapping[str, StreamRecord], *, deadline_s: float) -> None:
    """Wait until no delivery is unacknowledged, or the event loop's clock reaches the deadline."""
    for name in streams:
        while trio.current_time() < deadline_s and any(info.num_ack_pending for info in await source.consumers(name)):
            await trio.sleep(POLL_S)


async def stop_publishes(source: JetStream, streams: Mapping[str, StreamRecord]) -> None:
    """Replace each stream's subjects, so that publishers get "no responders" instead of a PubAck."""
    for name, record in streams.items():
        if record.config.get("subjects") and not record.config.get("sealed"):
            frozen = {"subjects": [FROZEN_PREFIX + name], "subject_transform": None}
            await source.call(f"STREAM.UPDATE.{name}", (await source.stream(name)).config | frozen)


async def record_cutover(
    source: JetStream, record: StreamRecord, *, target: str, copy: StreamInfo, is_verified: bool = False
) -> None:
    """Note on a frozen stream that its copy may be serving."""
    marker = build_cutover_marker(record, target=target, copy=copy, is_verified=is_verified)
    await _set_marker(source, copy.name, marker)


def build_cutover_marker(record: StreamRecord, *, target: str, copy: StreamInfo, is_verified: bool) -> Marker:
    """Return the marker of a stream whose messages are in `copy`."""
    marker = _build_marker(record, target=target)
    return replace(marker, at_cutover=record.at_cutover, copy_created=copy.created, is_verified=is_verified)


def with_marker(stream: StreamInfo, marker: Marker) -> JsonObject:
    """Return the stream's configuration with this marker."""
    return stream.config | {"metadata": stream.metadata | {MARKER_KEY: msgspec.json.encode(marker).decode()}}


async def resume(source: JetStream, streams: Mapping[str, StreamRecord]) -> None:
    """Undo `pause_consumers` and `stop_publishes`, even if they were interrupted. The marker is removed last."""
    for name, record in streams.items():
        if await source.find_stream(name) is not None:
            for consumer, config in record.consumers.items():
                await _pause(source, name, consumer, config.get("pause_until"))
            await source.call(f"STREAM.UPDATE.{name}", record.config)


def _build_marker(record: StreamRecord, *, target: str) -> Marker:
    return Marker(
        target=target,
        subjects=record.config.get("subjects"),
        subject_transform=record.config.get("subject_transform"),
        paused={name: until for name, config in record.consumers.items() if (until := config.get("pause_until"))},
    )


async def _set_marker(source: JetStream, name: str, marker: Marker) -> None:
    if read_marker(stream := await source.stream(name)) != marker:
        await source.call(f"STREAM.UPDATE.{name}", with_marker(stream, marker))


async def _pause(source: JetStream, stream: str, consumer: str, until: str | None) -> None:
    if source.can_pause:
        request = {"pause_until": until} if until else None
        await source.find(object, f"CONSUMER.PAUSE.{stream}.{consumer}", request, missing=ErrorCode.CONSUMER_NOT_FOUND)
