"""The monitor's role link: NATS request/reply with the router over a dedicated socket.

Every request ends with a reply, `LinkLostError` or `LinkTimeoutError`. A lost link is reopened by the next request. A
single reader task matches replies to requests by reply subject. There is no INFO/CONNECT handshake, because the router
treats a role link as already authenticated.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from socket import socket
from typing import Final

from services.shared.wire.message_line import parse_message_line, split_line

LINE_BYTES_MAX: Final = 64 * 1024
REPLY_BYTES_MAX: Final = 512 * 1024 * 1024
IN_FLIGHT_MAX: Final = 64
"""Maximum number of concurrent requests; further requests wait."""

ReplyHandler = Callable[[bytes], bool]
"""Called with each reply. Returns true when no more replies are expected."""


class LinkLostError(Exception):
    """The router is unreachable, or disconnected before it replied."""


class NoRespondersError(LinkLostError):
    """The request subject has no subscribers."""

    def __init__(self) -> None:
        super().__init__("no responders available for request")


class RouterDisconnectedError(LinkLostError):
    """The link closed before the reply arrived."""


class LinkTimeoutError(Exception):
    """The router did not reply in time."""


class _PendingRequest:
    """An in-flight request. `future` completes when `on_reply` returns true."""

    __slots__ = ("_on_reply", "future")

    def __init__(self, on_reply: ReplyHandler, future: asyncio.Future[None]) -> None:
        self._on_reply = on_reply
        self.future = future

    def handle_reply(self, body: bytes, *, is_no_responders: bool) -> None:
        if self.future.done():
            return
        try:
            if is_no_responders:  # a status header with no body
                self.fail(NoRespondersError())
            elif self._on_reply(body):
                self.future.set_result(None)
        except Exception as error:  # It belongs to this request, and must not end the link that all requests share.
            self.fail(error)

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class Link:
    """Sends requests to the router. `connect` returns a socket connected to the router, or raises OSError."""

    def __init__(self, connect: Callable[[], Awaitable[socket]]) -> None:
        self._connect = connect
        self._inbox = f"_INBOX.{os.urandom(11).hex()}"
        self._request_count = 0
        self._closed = False
        self._pending: dict[bytes, _PendingRequest] = {}
        self._subscriptions: dict[bytes, tuple[str, Callable[[bytes], None]]] = {}
        """The subject and the handler, by subscription ID."""
        self._request_slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._connect_lock = asyncio.Lock()
        self._writer: asyncio.StreamWriter | None = None
        self._reader_task: asyncio.Task[None] | None = None

    def subscribe(self, subject: str, on_message: Callable[[bytes], None]) -> None:
        """Receive a subject's messages on every link that is opened from now on."""
        self._subscriptions[b"%d" % (len(self._subscriptions) + 2)] = subject, on_message

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        """Send a request and return the reply. Raises LinkLostError or LinkTimeoutError."""
        replies: list[bytes] = []

        def on_reply(reply: bytes) -> bool:
            replies.append(reply)
            return True

        await self.gather(subject, body, on_reply, timeout_s=timeout_s)
        if not replies:
            raise LinkTimeoutError(f"no response to {subject} within {timeout_s:g} s")
        return replies[0]

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        """Pass each reply to `on_reply` until it returns true or the timeout expires. Raises LinkLostError.

        If the link closes, the request is retried once on a new link, since the router may be restarting.
        """
        async with self._request_slots:
            try:
                await self._send_request(subject, body, on_reply, timeout_s=timeout_s)
            except RouterDisconnectedError:
                if self._closed:
                    raise
                await self._send_request(subject, body, on_reply, timeout_s=timeout_s)

    async def _send_request(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        writer = await self._open_writer()
        self._request_count += 1
        reply = f"{self._inbox}.{self._request_count}"
        pending = _PendingRequest(on_reply, asyncio.get_running_loop().create_future())
        self._pending[reply.encode()] = pending
        try:
            writer.write(f"PUB {subject} {reply} {len(body)}\r\n".encode() + body + b"\r\n")
            async with asyncio.timeout(timeout_s):
                await pending.future
        except TimeoutError:
            return
        except ConnectionError as error:
            raise RouterDisconnectedError("lost the connection to the router") from error
        finally:
            self._pending.pop(reply.encode(), None)

    async def wait_disconnected(self) -> None:
        """Open the link if necessary and wait until it closes. Raises LinkLostError if it cannot be opened."""
        await self._open_writer()
        if self._reader_task is not None:
            await asyncio.wait([self._reader_task])

    async def close(self) -> None:
        """Close the link and fail all pending requests."""
        self._closed = True
        if self._reader_task is not None:
            self._reader_task.cancel()
        if self._writer is not None:
            self._writer.close()
        self._fail_pending()

    def _fail_pending(self) -> None:
        for pending in self._pending.values():
            pending.fail(RouterDisconnectedError("the router disconnected"))

    async def _open_writer(self) -> asyncio.StreamWriter:
        async with self._connect_lock:
            if self._writer is not None:
                return self._writer
            try:
                reader, self._writer = await asyncio.open_connection(sock=await self._connect(), limit=LINE_BYTES_MAX)
            except OSError as error:
                raise LinkLostError(f"cannot connect to the router: {error}") from error
            self._writer.write(f"SUB {self._inbox}.* 1\r\n".encode())
            for sid, (subject, _) in self._subscriptions.items():
                self._writer.write(f"SUB {subject} {sid.decode()}\r\n".encode())
            self._reader_task = asyncio.create_task(self._read_loop(reader, self._writer))
            return self._writer

    async def _read_loop(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                await self._handle_line(line.rstrip(b"\r\n"), reader, writer)
        except (ConnectionError, asyncio.IncompleteReadError, ValueError):
            pass  # the link is unusable after any of these
        finally:
            self._writer = None
            writer.close()
            self._fail_pending()

    async def _handle_line(self, line: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        operation, *args = split_line(line)
        match operation:
            case b"MSG" | b"HMSG":
                subject, _, header_bytes, size = parse_message_line(operation, args)
                if size > REPLY_BYTES_MAX:
                    raise ValueError(f"reply of {size} bytes exceeds the limit of {REPLY_BYTES_MAX}")
                body = (await reader.readexactly(size + 2))[header_bytes:-2]
                if (subscription := self._subscriptions.get(args[1])) is not None:
                    subscription[1](body)
                elif (pending := self._pending.get(subject)) is not None:
                    pending.handle_reply(body, is_no_responders=operation == b"HMSG" and not body)
            case b"PING":
                writer.write(b"PONG\r\n")
            case _:
                return


async def repeat_once(request: Callable[[], Awaitable[bytes]], *, after_s: float) -> bytes:
    """Repeat a request that is still unanswered after `after_s`, and return the first outcome of either attempt."""
    attempts = [asyncio.ensure_future(request())]
    try:
        done, _ = await asyncio.wait(attempts, timeout=after_s)
        if not done:
            attempts.append(asyncio.ensure_future(request()))
            done, _ = await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        for attempt in attempts:
            attempt.cancel()
