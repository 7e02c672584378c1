"""Sends backups of streams in pieces, and takes them back (reference: jetstream 6.1, 6.4)."""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import IO, Any, Final

import msgspec
import trio

from services.jetstream_node.accounts import Account, Stream
from services.jetstream_node.advisories import Advisory, about_backup
from services.jetstream_node.backup.archive import END, entry
from services.jetstream_node.backup.consumers import SavedConsumer, archive_head
from services.jetstream_node.backup.loading import check_batch_size
from services.jetstream_node.backup.reader import StreamBounds, batches, open_backup
from services.jetstream_node.interest_loop import InterestWatches
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.subjects import Wanted
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.layers import S2Session
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.times import rfc3339

BACKUP_TAG: Final = 3 << 32
"""Tags from here on are pieces of backups, and their acknowledgements."""
PATIENCE_S: Final = 5.0
START_S: Final = 0.1
"""Receivers that were there before expect the answer to their request first."""
INTEREST_S: Final = 2.0
"""How long a receiver may take that only subscribes when it has read the answer, as the command line tool does."""
PIECE_BYTES: Final = 1 << 20
IN_MEMORY_BYTES: Final = 16 << 20
_DIGITS: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_TOKEN_CHARS: Final = 22
_ACKS: Final = "$JS.SNAPSHOT.ACK"
_PIECES: Final = "$JS.SNAPSHOT.RESTORE"

Publish = Callable[[int, bytes, bytes, int, bytes], None]
"""Account, subject, reply, length of the header block, message."""


class Backups:
    """All that are under way. `tell` publishes an advisory in an account."""

    def __init__(
        self, keeping: Keeping, *, publish: Publish, tell: Callable[[int, Advisory], None],
        interest: InterestWatches, start: int, spool_directory: str | None, max_payload: int,
    ) -> None:  # fmt: skip
        self._keeping = keeping
        self._publish = publish
        self._interest = interest
        self._tell = tell
        self._spool_directory = spool_directory
        self._max_payload = max_payload
        self.start = start
        """No other start of a process has it: a backup that one was putting into a stream ends with it."""
        self._under_way: dict[str, trio.MemorySendChannel[Delivery]] = {}

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def take(self, event: Delivery) -> None:
        """A `deliver` event: a piece came, or was acknowledged."""
        token = event.subject.decode(errors="replace").split(".")[4]
        waiting = self._under_way.get(token)
        if waiting is not None:
            waiting.send_nowait(event)

    # There.

    def send(
        self, account: Account, stream: Stream, state: dict[str, Any], *, deliver: str, piece_bytes: int,
        window_bytes: int, consumers: bool,
    ) -> None:  # fmt: skip
        """Begins to send a backup of what a stream holds now."""
        self._tell(account.number, about_backup("SNAPSHOT_CREATE", account.name, stream.name, state=state))

        async def tell_the_end() -> None:
            start = rfc3339(time.time_ns())
            await self._receiver(account.number, deliver)
            failure = await self._send(
                account.number, stream, state, deliver.encode(), piece_bytes, window_bytes, consumers
            )
            about = {"start": start, "end": rfc3339(time.time_ns()), **({"error": failure} if failure else {})}
            self._tell(account.number, about_backup("SNAPSHOT_COMPLETE", account.name, stream.name, **about))

        self._nursery.start_soon(tell_the_end)

    async def _receiver(self, account: int, deliver: str) -> None:
        """Waits until somebody listens; whoever has a pattern only is not known by it, and gets everything later."""
        await trio.sleep(START_S)
        with trio.move_on_after(INTEREST_S):
            await self._interest.subscribed(account, deliver)

    async def _send(
        self, account: int, stream: Stream, state: dict[str, Any], deliver: bytes, piece_bytes: int, window_bytes: int,
        consumers: bool,
    ) -> str:  # fmt: skip
        """Ends when everything has been sent; why not, if something was in the way."""
        token, open_pieces, number = _draw(), 0, 0
        wanted = [(account, f"{_ACKS}.{stream.name}.{token}.>", "", BACKUP_TAG)]
        sender, acks = trio.open_memory_channel[Delivery](float("inf"))
        self._under_way[token] = sender
        self._keeping.subscribe(wanted)
        waiting = bytearray()
        try:
            async for data in self._archive(stream, state, consumers=consumers):
                waiting += data
                while len(waiting) >= piece_bytes:
                    while open_pieces >= max(window_bytes // piece_bytes, 1):
                        with trio.fail_after(PATIENCE_S):
                            await acks.receive()
                        open_pieces -= 1
                    number, open_pieces = number + 1, open_pieces + 1
                    reply = f"{_ACKS}.{stream.name}.{token}.{piece_bytes}.{number}".encode()
                    self._publish(account, deliver, reply, 0, bytes(waiting[:piece_bytes]))
                    del waiting[:piece_bytes]
            if waiting:
                self._publish(account, deliver, b"", 0, bytes(waiting))
            self._end(account, deliver, b"NATS/1.0 204\r\n\r\n" if number else b"")
            return ""
        except trio.TooSlowError:
            self._end(account, deliver, b"NATS/1.0 408 No Flow Response\r\n\r\n")
            return "no flow response"
        except Refusal as refusal:
            self._end(account, deliver, f"NATS/1.0 500 {refusal}\r\n\r\n".encode())
            return str(refusal)
        finally:
            del self._under_way[token]
            self._keeping.unsubscribe(wanted)

    def _end(self, account: int, deliver: bytes, status: bytes) -> None:
        self._publish(account, deliver, b"", len(status), status)

    async def _archive(self, stream: Stream, state: dict[str, Any], *, consumers: bool) -> AsyncIterator[bytes]:
        """The compressed archive, part by part."""
        packer = S2Session("s2_fast")
        views = (await self._keeping.view(stream.group, {"states": {}}))["consumers"] if consumers else []
        yield packer.pack(archive_head(state, views))
        following, last = state["first_seq"], state["last_seq"]
        while following and state["messages"]:
            following, data = await self._keeping.archive(stream.group, following, last, at_most=PIECE_BYTES)
            yield packer.pack(data)
        yield packer.pack(END)

    # And back.

    def receive(self, account: Account, name: str, fill: Callable[[IO[bytes]], Awaitable[bytes]]) -> str:
        """Waits for the pieces of a backup; where they are to be sent. `fill` makes the stream of them, and the answer."""
        token = _draw()
        subject = f"{_PIECES}.{name}.{token}"
        wanted = [(account.number, subject, "", BACKUP_TAG)]
        sender, pieces = trio.open_memory_channel[Delivery](float("inf"))
        self._under_way[token] = sender
        # Whoever is told of the subject finds somebody there.
        self._keeping.subscribe(wanted)
        self._tell(account.number, about_backup("RESTORE_CREATE", account.name, name))

        async def tell_the_end() -> None:
            start = rfc3339(time.time_ns())
            size = await self._receive(wanted, token, pieces, fill)
            about = {"start": start, "end": rfc3339(time.time_ns()), "bytes": size}
            self._tell(account.number, about_backup("RESTORE_COMPLETE", account.name, name, **about))

        self._nursery.start_soon(tell_the_end)
        return subject

    async def _receive(
        self, wanted: list[Wanted], token: str, pieces: trio.MemoryReceiveChannel[Delivery],
        fill: Callable[[IO[bytes]], Awaitable[bytes]],
    ) -> int:  # fmt: skip
        """Ends when everything has come, or nothing comes any more; how many bytes there were."""
        account = wanted[0][0]
        try:
            with tempfile.SpooledTemporaryFile(max_size=IN_MEMORY_BYTES, dir=self._spool_directory) as spool:
                while True:
                    with trio.move_on_after(PATIENCE_S) as patience:
                        event = await pieces.receive()
                    if patience.cancelled_caught or not event.reply:
                        return spool.tell()
                    piece = event.payload
                    if not piece:
                        break
                    spool.write(piece)
                    self._publish(account, event.reply, b"", 0, b"")
                size = spool.tell()
                spool.seek(0)
                self._publish(account, event.reply, b"", 0, await fill(spool))
                return size
        except OSError as error:
            text = f"-ERR 'restore failed: cannot write a temporary file: {error.strerror}'"
            self._publish(account, event.reply, b"", 0, text.encode())
            return 0
        finally:
            del self._under_way[token]
            self._keeping.unsubscribe(wanted)

    async def fill(
        self, store: Callable[[bytes], Awaitable[object]], spool: IO[bytes], state: object
    ) -> dict[str, SavedConsumer]:
        """Passes the messages of a backup to `store`, and returns its consumers. `state` is the request's. Raises
        Refusal."""
        try:
            backup = await trio.to_thread.run_sync(open_backup, spool, msgspec.convert(state or {}, StreamBounds))
            for consumer in backup.consumers.items():
                check_batch_size(len(msgspec.json.encode(consumer)), max_payload=self._max_payload)
            reader = batches(backup.data)
            while batch := await trio.to_thread.run_sync(lambda: next(reader, None)):
                check_batch_size(len(batch.entries), max_payload=self._max_payload)
                await store(batch.entries)
        except (ValueError, OSError, RecursionError) as error:
            raise Refusal(ErrorCode.RESTORE_FAILED, f"restore failed: {error}") from None
        if backup.last_seq:
            await store(entry("", b"", seq=backup.last_seq))
        return backup.consumers


def _draw() -> str:
    return "".join(random.choices(_DIGITS, k=_TOKEN_CHARS))
