"""Chunked transfer of stream backups to and from clients."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import IO, Final

import msgspec
import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.backup.captures import Capture
from natsfleet.jetstream_node.backup.consumers import encode_archive_head
from natsfleet.jetstream_node.backup.loader import check_batch_size
from natsfleet.jetstream_node.schema.errors import ApiError, as_api_error
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.advisories import ClientInfo, backup_event
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.jetstream_node.transport.requester import NUID_CHARS, generate_token
from natsfleet.jetstream_node.transport.tags import BACKUP_TAG
from natsfleet.shared.backup.archive import END, encode_entry
from natsfleet.shared.backup.consumers import SavedConsumer, SplitConsumer
from natsfleet.shared.backup.letters import estimate_size, find_corrections
from natsfleet.shared.backup.reader import Backup, StreamBounds, open_backup, split_batches
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.engine.native import S2Session
from natsfleet.shared.engine.queries import StreamState
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary, report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.lines import encode_headers, escape
from natsfleet.shared.wire.times import rfc3339

TIMEOUT_S: Final = 5.0
START_DELAY_S: Final = 0.1
"""Delay before the first chunk. A client that is already subscribed expects the API response first."""
INTEREST_TIMEOUT_S: Final = 2.0
"""Time to wait for a client that subscribes only after reading the response, as the `nats` CLI does."""
GATEWAY_DELAY_S: Final = 0.5
"""Head start for the interest in an upload subject, which crosses a gateway on another connection than the response."""
CHUNK_BYTES: Final = 1 << 20
_ACK_PREFIX: Final = "$JS.SNAPSHOT.ACK"
_RESTORE_PREFIX: Final = "$JS.SNAPSHOT.RESTORE"


def describe_state(capture: Capture) -> StreamState:
    """Return the state that a snapshot reports."""
    return replace(capture.stream.view.state, subjects=None, clock_lag=0)


async def _generate_archive(capture: Capture) -> AsyncIterator[bytes]:
    """Yield the compressed archive incrementally."""
    compressor, state = S2Session("s2_fast"), describe_state(capture)
    saved = await capture.take_consumers()
    head = await trio.to_thread.run_sync(encode_archive_head, state, saved, capture.stream)
    for start in range(0, len(head), CHUNK_BYTES):
        yield compressor.compress(head[start : start + CHUNK_BYTES])
        await trio.lowlevel.checkpoint()
    next_seq = state.first_seq
    while next_seq and state.messages:
        chunk = await capture.read(next_seq, CHUNK_BYTES)
        next_seq = chunk.next_seq
        yield compressor.compress(chunk.data)
    capture.release()
    yield compressor.compress(END)


async def _receive_acks(acks: trio.MemoryReceiveChannel[Delivery], unacked: set[bytes], *, left: int) -> None:
    """Remove the subjects of acks from `unacked` until only so many are `left`. Raise TooSlowError if none comes."""
    while (count := len(unacked)) > left:
        with trio.fail_after(TIMEOUT_S):
            while len(unacked) == count:
                unacked.discard((await acks.receive()).subject)


class BackupTransfers:
    """Runs the backups and restores in progress."""

    def __init__(
        self,
        store: WorkerClient,
        *,
        publisher: Publisher,
        interest: InterestWatches,
        log: Logger,
        spool_directory: str,
        max_payload: Callable[[], int],
        has_gateway: bool,
    ) -> None:
        self._store = store
        self._publisher = publisher
        self._interest = interest
        self._log = log
        self._spool_directory = spool_directory
        self._max_payload = max_payload
        self._has_gateway = has_gateway
        self._active: dict[str, trio.MemorySendChannel[Delivery]] = {}

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run transfers until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def on_message(self, event: Delivery) -> None:
        """Pass the chunk or ack in a delivery to its transfer."""
        token = event.subject.decode(errors="replace").split(".")[4]
        channel = self._active.get(token)
        if channel is not None:
            channel.send_nowait(event)

    async def _run_transfer(self, transfer: Callable[[], Awaitable[None]]) -> None:
        with Boundary(self._log, "a backup or restore"):
            await transfer()

    # Backup.

    def send(
        self,
        account: Account,
        stream: Stream,
        capture: Capture,
        *,
        client: ClientInfo,
        deliver: str,
        chunk_bytes: int,
        window_bytes: int,
    ) -> None:
        """Start sending a capture of the stream, and release it afterwards."""
        state = describe_state(capture)
        self._publisher.advise(account.number, backup_event("SNAPSHOT_CREATE", client, stream.name, state=state))

        async def run_transfer() -> None:
            started_at = rfc3339(time.time_ns())
            await self._wait_for_receiver(account.number, deliver)
            failure = await self._send(account.number, stream, capture, deliver.encode(), chunk_bytes, window_bytes)
            details = {"start": started_at, "end": rfc3339(time.time_ns()), **({"error": failure} if failure else {})}
            self._publisher.advise(account.number, backup_event("SNAPSHOT_COMPLETE", client, stream.name, **details))

        self._nursery.start_soon(self._run_transfer, run_transfer)

    async def _wait_for_receiver(self, account: int, deliver: str) -> None:
        """Wait for a subscriber on `deliver`.

        A wildcard subscriber is not detected and gets the backup after the timeout.
        """
        await trio.sleep(START_DELAY_S)
        with trio.move_on_after(INTEREST_TIMEOUT_S):
            await self._interest.wait_for_subscriber(account, deliver)

    async def _send(
        self, account: int, stream: Stream, capture: Capture, deliver: bytes, chunk_bytes: int, window_bytes: int
    ) -> str:
        """Send the archive with flow control, and an empty message as its end. Return the error, if any."""
        token, chunk_index = generate_token(NUID_CHARS), 0
        subscriptions = [Subscription(account, f"{_ACK_PREFIX}.{stream.name}.{token}.>", BACKUP_TAG)]
        sender, acks = trio.open_memory_channel[Delivery](float("inf"))
        self._active[token] = sender
        self._store.subscribe(subscriptions)
        buffer, unacked = bytearray(), set[bytes]()
        try:
            async for data in _generate_archive(capture):
                buffer += data
                while len(buffer) >= chunk_bytes:
                    await _receive_acks(acks, unacked, left=max(window_bytes // chunk_bytes, 1) - 1)
                    chunk_index += 1
                    reply = f"{_ACK_PREFIX}.{stream.name}.{token}.{chunk_bytes}.{chunk_index}".encode()
                    unacked.add(reply)
                    self._publisher.publish(account, deliver, bytes(buffer[:chunk_bytes]), reply=reply)
                    del buffer[:chunk_bytes]
            # A link that breaks loses chunks, and clients do not look for gaps.
            await _receive_acks(acks, unacked, left=0)
            if buffer:
                self._publisher.publish(account, deliver, bytes(buffer))
            self._publisher.publish(account, deliver, headers=b"NATS/1.0 204\r\n\r\n" if chunk_index else b"")
            return ""
        except trio.TooSlowError:
            self._publisher.publish(account, deliver, headers=b"NATS/1.0 408 No Flow Response\r\n\r\n")
            return "no flow response"
        except Exception as failure:
            error = as_api_error(failure, self._log, "a backup")
            self._publisher.publish(account, deliver, headers=encode_headers({}, status=escape(f"500 {error}")))
            return str(error)
        finally:
            capture.release()
            del self._active[token]
            self._store.unsubscribe(subscriptions)

    # Restore.

    async def receive(
        self,
        account: Account,
        name: str,
        on_received: Callable[[IO[bytes], bytes], Awaitable[bytes]],
        *,
        client: ClientInfo,
    ) -> str:
        """Start receiving a backup and return the upload subject.

        `on_received` gets the backup and the subject on which the client waits, and returns the final response.
        """
        token = generate_token(NUID_CHARS)
        subject = f"{_RESTORE_PREFIX}.{name}.{token}"
        subscriptions = [Subscription(account.number, subject, BACKUP_TAG)]
        sender, chunks = trio.open_memory_channel[Delivery](float("inf"))
        self._active[token] = sender
        # Subscribe before the client learns the subject.
        self._store.subscribe(subscriptions)
        if self._has_gateway:
            await trio.sleep(GATEWAY_DELAY_S)
        self._publisher.advise(account.number, backup_event("RESTORE_CREATE", client, name))

        async def run_transfer() -> None:
            started_at = rfc3339(time.time_ns())
            size = await self._receive(subscriptions, token, chunks, on_received)
            details = {"start": started_at, "end": rfc3339(time.time_ns()), "bytes": size}
            self._publisher.advise(account.number, backup_event("RESTORE_COMPLETE", client, name, **details))

        self._nursery.start_soon(self._run_transfer, run_transfer)
        return subject

    async def _receive(
        self,
        subscriptions: list[Subscription],
        token: str,
        chunks: trio.MemoryReceiveChannel[Delivery],
        on_received: Callable[[IO[bytes], bytes], Awaitable[bytes]],
    ) -> int:
        """Spool chunks until the upload ends or times out. Return the number of bytes received."""
        from natsfleet.shared.backup.spool import open_spool  # Lazy: it loads `cryptography`.

        account = subscriptions[0].account
        try:
            with open_spool(self._spool_directory) as spool:
                while True:
                    with trio.move_on_after(TIMEOUT_S) as scope:
                        event = await chunks.receive()
                    if scope.cancelled_caught or not event.reply:
                        return spool.tell()
                    chunk = event.payload
                    if not chunk:
                        break
                    spool.write(chunk)
                    self._publisher.publish(account, event.reply)
                size = spool.tell()
                spool.seek(0)
                self._publisher.publish(account, event.reply, await on_received(spool, event.reply))
                return size
        except OSError as error:
            text = f"-ERR 'restore failed: cannot write a temporary file: {error.strerror}'"
            self._publisher.publish(account, event.reply, text.encode())
            return 0
        except Exception as error:
            report_internal_error(self._log, "a restore", error)
            self._publisher.publish(account, event.reply, f"-ERR 'restore failed: {DESCRIPTION}'".encode())
            return 0
        finally:
            del self._active[token]
            self._store.unsubscribe(subscriptions)

    async def load(
        self,
        store: Callable[[bytes], Awaitable[object]],
        spool: IO[bytes],
        state: object,
        *,
        add_supplements: Callable[[list[bytes]], Awaitable[None]],
    ) -> Backup:
        """Pass a backup's corrections to `add_supplements` and its messages to `store`, and return it for the rest.

        `state` comes from the request. Raise ApiError on failure.
        """
        try:
            bounds = msgspec.convert(state or {}, StreamBounds)
            backup = await trio.to_thread.run_sync(lambda: open_backup(spool, bounds, may_split=True))
            await for_each_batch(list(backup.consumers.values()), self._check_sizes)
            for letter in backup.dead_letters:
                check_batch_size(estimate_size(letter), max_payload=self._max_payload())
            check_batch_size(max(map(len, backup.supplements), default=0), max_payload=self._max_payload())
            await add_supplements(find_corrections(backup.supplements))
            reader = split_batches(backup.data, joins_large=True)
            while batch := await trio.to_thread.run_sync(lambda: next(reader, None)):
                check_batch_size(len(batch.entries), max_payload=self._max_payload())
                await store(batch.entries)
        except (ValueError, OSError) as error:
            raise ApiError(ErrorCode.RESTORE_FAILED, f"restore failed: {error}") from None
        if backup.bounds.last_seq:
            await store(encode_entry("", b"", seq=backup.bounds.last_seq))
        return backup

    def _check_sizes(self, consumers: Sequence[SavedConsumer]) -> None:
        for saved in consumers:
            later_sizes = map(len, saved.later_parts if isinstance(saved, SplitConsumer) else ())
            size = max([len(msgspec.json.encode([saved.config, saved.state])), *later_sizes])
            check_batch_size(size, max_payload=self._max_payload())
