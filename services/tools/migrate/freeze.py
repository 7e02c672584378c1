"""Stops and resumes publishes and deliveries on the source. No message is deleted there."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.command import progress
from services.tools.migrate.api import JetStream
from services.tools.migrate.journal import StreamRecord

FROZEN_PREFIX: Final = "_MIGRATED."
PAUSED_UNTIL: Final = "2200-01-01T00:00:00Z"
POLL_S: Final = 0.1
_PAUSE_RELEASE: Final = 11


async def pause_consumers(source: JetStream, streams: Mapping[str, StreamRecord], *, ack_wait_s: float) -> None:
    """Stop deliveries, then wait for outstanding acks. Publishers are not affected."""
    if not source.is_at_least(_PAUSE_RELEASE):
        progress(
            "  warning: nats-server 2.10 cannot pause consumers; messages it delivers from now on will be redelivered"
        )
    for name, record in streams.items():
        for consumer in record.consumers:
            await _pause(source, name, consumer, PAUSED_UNTIL)
    clock = asyncio.get_running_loop().time
    deadline = clock() + ack_wait_s
    for name in streams:
        while clock() < deadline and any(info.num_ack_pending for info in await source.consumers(name)):
            await asyncio.sleep(POLL_S)


async def stop_publishes(source: JetStream, streams: Mapping[str, StreamRecord]) -> None:
    """Replace each stream's subjects, so that publishers get "no responders" instead of a PubAck."""
    for name, record in streams.items():
        if _accepts_publishes(record):
            config = record.config | {"subjects": [FROZEN_PREFIX + name], "subject_transform": None}
            await source.call(f"STREAM.UPDATE.{name}", config)


async def resume(source: JetStream, streams: Mapping[str, StreamRecord]) -> None:
    """Undo `pause_consumers` and `stop_publishes`, even if they were interrupted."""
    for name, record in streams.items():
        if await source.find(object, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND) is None:
            continue
        if _accepts_publishes(record):
            await source.call(f"STREAM.UPDATE.{name}", record.config)
        for consumer, config in record.consumers.items():
            await _pause(source, name, consumer, config.get("pause_until"))


def _accepts_publishes(record: StreamRecord) -> bool:
    return bool(record.config.get("subjects")) and not record.config.get("sealed")


async def _pause(source: JetStream, stream: str, consumer: str, until: str | None) -> None:
    if source.is_at_least(_PAUSE_RELEASE):
        request = {"pause_until": until} if until else None
        await source.find(object, f"CONSUMER.PAUSE.{stream}.{consumer}", request, missing=ErrorCode.CONSUMER_NOT_FOUND)
