"""Direct gets that may time out."""

from __future__ import annotations

from typing import Final

import trio

from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message

STALE: Final = b"Natsfleet-Stale"


async def try_direct_get(js: JetStreamClient, path: str, *, within_s: float) -> Message | None:
    """Request `$JS.API.DIRECT.GET.<path>`. Return None on timeout, and skip late answers to earlier requests."""
    return await try_exchange(js, f"$JS.API.DIRECT.GET.{path}", within_s=within_s)


async def try_exchange(
    js: JetStreamClient, subject: str, body: bytes = b"", *, headers: bytes = b"", within_s: float
) -> Message | None:
    """Send any request on a connection that may still receive late answers."""
    reply = await js.send(subject, body, headers=headers)
    with trio.move_on_after(within_s):
        while True:
            message = await js.client.expect_message(within_s=float("inf"))
            if message.subject == reply:
                return message
    return None
