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

from natsfleet.shared.net.requester import Requester
from natsfleet.shared.wire.client_protocol import Delivered, Message, ServerParser, encode_publish

LINE_BYTES_MAX: Final = 64 * 1024
REPLY_BYTES_MAX: Final = 512 * 1024 * 1024
_READ_BYTES: Final = 256 * 1024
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


class Link:
    """Sends requests to the router. `connect` returns a socket connected to the router, or raises OSError."""

    def __init__(self, connect: Callable[[], Awaitable[socket]]) -> None:
        self._connect = connect
        prefix = f"_INBOX.{os.urandom(11).hex()}."
        self._requester = Requester[Message](self._publish, prefix=prefix, new_event=asyncio.Event)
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
                await self._send_request(subject, body, on_reply, timeout_s=timeout_s)

    async def _send_request(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        await self._open()
        try:
            with self._requester.send(subject, body) as inbox:
                async with asyncio.timeout(timeout_s):
                    while True:
                        reply = await inbox.next()
                        if reply.headers and not reply.payload:
                            raise NoRespondersError
                        if on_reply(reply.payload):
                            return
        except TimeoutError:
            return

    def publish_if_connected(self, subject: str, body: bytes) -> None:
        if self._writer is not None:
            self._publish(subject, body, reply="", headers=b"")

    def _publish(self, subject: str, body: bytes, *, reply: str, headers: bytes) -> None:
        if self._writer is None:
            raise RouterDisconnectedError("lost the connection to the router")
        self._writer.write(encode_publish(subject, body, reply=reply, headers=headers))

    async def wait_disconnected(self) -> None:
        """Open the link if necessary and wait until it closes. Raises LinkLostError if it cannot be opened."""
        await self._open()
        if self._reader_task is not None:
            await asyncio.wait([self._reader_task])

    async def _open(self) -> None:
        async with self._connect_lock:
            if self._writer is not None:
                return
            try:
                reader, self._writer = await asyncio.open_connection(sock=await self._connect(), limit=LINE_BYTES_MAX)
            except OSError as error:
                raise LinkLostError(f"cannot connect to the router: {error}") from error
            self._writer.write(f"SUB {self._requester.wildcard} 1\r\n".encode())
            for sid, (subject, _) in self._subscriptions.items():
                self._writer.write(f"SUB {subject} {sid.decode()}\r\n".encode())
            self._reader_task = asyncio.create_task(self._read_loop(reader, self._writer))

    async def _read_loop(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        parser = ServerParser(line_bytes_max=LINE_BYTES_MAX, message_bytes_max=REPLY_BYTES_MAX)
        try:
            while data := await reader.read(_READ_BYTES):
                for item in parser.feed(data):
                    if isinstance(item, Delivered):
                        self._on_message(item)
                    elif item.operation == b"PING":
                        writer.write(b"PONG\r\n")
        except (ConnectionError, ValueError):
            pass  # the link is unusable after either
        finally:
            self._writer = None
            writer.close()
            for inbox in self._requester.inboxes:
                inbox.fail(RouterDisconnectedError("the router disconnected"))

    def _on_message(self, item: Delivered) -> None:
        if (subscription := self._subscriptions.get(item.sid)) is not None:
            subscription[1](item.message.payload)
        else:
            self._requester.deliver(item.message.subject, item.message)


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
