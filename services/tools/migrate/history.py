"""Carries a stream's history from one natsfleet deployment to another, so that its mirrors and sources simply continue."""

from __future__ import annotations

import secrets
from typing import Final

from natsfleet.shared.backup.requests import ImportBatch
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.net.jetstream import StreamState
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.tools.command import progress
from natsfleet.tools.staging import load
from natsfleet.tools.stream_reader import StreamReader

PROBE_TIMEOUT_S: Final = 2.0


async def can_export(source: JetStream) -> bool:
    """Probe for `STREAM.EXPORT` with a nonexistent stream. nats-server does not have it."""
    if not source.has_archives:
        return False
    try:
        await source.request(f"{source.prefix}STREAM.EXPORT.{secrets.token_hex(11)}", b"", timeout_s=PROBE_TIMEOUT_S)
    except ApiError as error:
        return error.err_code == ErrorCode.STREAM_NOT_FOUND
    return False


async def copy_history(source: JetStream, target: JetStream, name: str, *, loaded: StreamState) -> None:
    """Give the history of a frozen stream to its staged copy, which has `loaded` its messages.

    A stream that has changed since has a history that the copy does not hold, so the copy then begins its own.
    """
    try:
        async with StreamReader(source, name).capture(consumers=False) as head:
            is_equal = (head.state.last_seq, head.state.messages) == (loaded.last_seq, loaded.messages)
    except CommandError as error:
        progress(f"  warning: the history of {name} is not copied, so its sources may repeat messages: {error}")
        return
    if head.history and is_equal:
        await load(target, name, ImportBatch(history=head.history))
