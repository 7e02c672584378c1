"""Carries what a stream's messages do not tell from one natsfleet deployment to another.

That is its history, which its mirrors and sources need, the due times of schedules and the IDs of removed messages.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import anyio

from natsfleet.shared.backup.archive import END, encode_entry
from natsfleet.shared.backup.letters import split_supplements
from natsfleet.shared.backup.reader import split_batches
from natsfleet.shared.backup.requests import ImportBatch, RemovedRange
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream, retry
from natsfleet.shared.engine.native import SequenceSet
from natsfleet.shared.net.jetstream import StreamState
from natsfleet.shared.telemetry.release import PRODUCT
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.tools.command import progress
from natsfleet.tools.migrate.replica import RANGES_PER_BATCH
from natsfleet.tools.staging import load, load_messages
from natsfleet.tools.stream_reader import Head, StreamReader

PROBE_TIMEOUT_S: Final = 2.0
"""How long a probe through a nats-server waits. That server never answers one, but may pass it on to natsfleet."""


class _NoCaptureError(Exception):
    """The source refuses a capture, as release 1.2.0 does, or as any does for a login with restricted reads."""


async def can_export(source: JetStream) -> bool:
    """Probe for `STREAM.EXPORT` with a nonexistent stream. nats-server does not have it."""
    if not source.has_archives:
        return False
    is_natsfleet = source.client.info.go.startswith(PRODUCT)
    try:
        with anyio.move_on_after(math.inf if is_natsfleet else PROBE_TIMEOUT_S):
            await source.request(f"{source.prefix}STREAM.EXPORT.{secrets.token_hex(11)}", b"")
    except ApiError as error:
        return error.err_code == ErrorCode.STREAM_NOT_FOUND
    return False


async def copy_capture(source: JetStream, target: JetStream, name: str, *, loaded: StreamState) -> StreamState:
    """Make a staged copy, which has `loaded` messages, equal to a capture of its stream. Return the copy's totals.

    A history and due times fit only the messages of their own position. A frozen stream still changes through its sources,
    schedules and expiry, so all of them come from one capture.
    """
    try:
        return await retry(partial(_copy_once, source, target, name), on=ErrorCode.SNAPSHOT_FAILED)
    except _NoCaptureError as error:
        progress(f"  warning: {name} moves without its history and due times, so sources may repeat messages: {error}")
        return loaded


async def _copy_once(source: JetStream, target: JetStream, name: str) -> StreamState:
    reader = StreamReader(source, name)
    async with AsyncExitStack() as stack:
        try:
            head = await stack.enter_async_context(reader.capture(consumers=False))
        except ApiError as error:
            if error.err_code in (ErrorCode.UNAVAILABLE, ErrorCode.SNAPSHOT_FAILED):
                raise
            raise _NoCaptureError(str(error)) from None
        loaded = await _copy_messages(reader, head, target, name)
    if (loaded.last_seq, loaded.messages) != (head.state.last_seq, head.state.messages):
        raise CommandError(
            f"stream {name} has {head.state.messages} messages up to {head.state.last_seq} on the source, "
            f"but {loaded.messages} up to {loaded.last_seq} on the target"
        )
    if head.history:
        await load(target, name, ImportBatch(history=head.history))
    for supplements in split_supplements(head.supplements):
        await load(target, name, ImportBatch(supplements=supplements))
    return loaded


async def _copy_messages(reader: StreamReader, head: Head, target: JetStream, name: str) -> StreamState:
    """Add the captured messages that the copy lacks, and remove those that the capture lacks."""
    last_seq = head.state.last_seq
    loaded = await load(target, name, ImportBatch())
    if (loaded.last_seq, loaded.messages) == (last_seq, head.state.messages):
        return loaded
    captured = await reader.sequences(head.state, last=last_seq)
    if loaded.last_seq < last_seq:
        async for entries in reader.chunks(loaded.last_seq + 1, last_seq):
            await load_messages(target, name, split_batches([entries, END]))
        # An entry without a subject only advances the sequence past deleted messages.
        loaded = await load(target, name, ImportBatch(encode_entry("", b"", seq=last_seq)))
    if loaded.messages > head.state.messages:
        copy = StreamReader(target, name)
        copied = await copy.sequences((await copy.begin()).state, last=last_seq)
        surplus = list(find_surplus(copied, captured, first=1, last=last_seq))
        for start in range(0, len(surplus), RANGES_PER_BATCH):
            loaded = await load(target, name, ImportBatch(remove=surplus[start : start + RANGES_PER_BATCH]))
    return loaded


def find_surplus(copied: SequenceSet, captured: SequenceSet, *, first: int, last: int) -> Iterator[RemovedRange]:
    """Yield ranges that cover what only `copied` has from `first` to `last`. It must have all of `captured`."""
    kept = captured.count(first, last)
    if copied.count(first, last) <= kept:
        return
    if not kept:
        yield RemovedRange(first, last)
        return
    middle = (first + last) // 2
    yield from find_surplus(copied, captured, first=first, last=middle)
    yield from find_surplus(copied, captured, first=middle + 1, last=last)
