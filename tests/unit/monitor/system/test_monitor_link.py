"""Tests for the monitor's role link, against a fake router on a socket pair."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable

import pytest

from natsfleet.monitor.system.link import Link, LinkLostError, LinkTimeoutError

DEADLINE_S = 10

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class FakeRouter:
    """Serves each new connection with the next handler in the list."""

    def __init__(self, *handlers: Serve) -> None:
        self._handlers = list(handlers)
        self._tasks: list[asyncio.Task[None]] = []

    async def connect(self) -> socket.socket:
        if not self._handlers:
            raise OSError("connection refused")
        ours, theirs = socket.socketpair()
        self._tasks.append(asyncio.create_task(self._run(self._handlers.pop(0), theirs)))
        return ours

    async def _run(self, serve: Serve, end: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=end)
        assert (await reader.readline()).startswith(b"SUB _INBOX.")
        await serve(reader, writer)
        writer.close()


async def read_request(reader: asyncio.StreamReader) -> tuple[str, bytes, bytes]:
    _, subject, reply, size = (await reader.readline()).split()
    body = await reader.readexactly(int(size) + 2)
    return subject.decode(), reply, body[:-2]


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while not reader.at_eof():
        try:
            subject, reply, body = await read_request(reader)
        except (ValueError, asyncio.IncompleteReadError):
            return
        text = subject.encode() + b" " + body
        writer.write(b"MSG %b 1 %d\r\n%b\r\n" % (reply, len(text), text))


async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await read_request(reader)


async def never_reply(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read()


async def reply_no_responders(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    _, reply, _ = await read_request(reader)
    writer.write(b"HMSG %b 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n" % reply)
    await reader.read()


async def reply_oversized(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await read_request(reader)
    writer.write(b"MSG x 1 " + b"9" * 30 + b"\r\n")
    await reader.read()


def run(test: Callable[[], Awaitable[None]]) -> None:
    """Run a test under asyncio, which the monitor uses."""

    async def timed() -> None:
        await asyncio.wait_for(test(), DEADLINE_S)

    asyncio.run(timed())


def test_replies_are_matched_to_requests() -> None:
    async def test() -> None:
        link = Link(FakeRouter(echo).connect)
        replies = await asyncio.gather(
            *(link.request(f"s.{index}", b"%d" % index, timeout_s=5) for index in range(200))
        )
        assert replies == [b"s.%d %d" % (index, index) for index in range(200)]

    run(test)


def test_gather_stops_when_handler_returns_true() -> None:
    async def reply_three_times(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        _, reply, _ = await read_request(reader)
        for text in (b"a", b"b", b"c"):
            writer.write(b"MSG %b 1 1\r\n%b\r\n" % (reply, text))
        await reader.read()

    async def test() -> None:
        link = Link(FakeRouter(reply_three_times).connect)
        replies: list[bytes] = []

        def on_reply(payload: bytes) -> bool:
            replies.append(payload)
            return payload == b"b"

        await link.gather("s", b"", on_reply, timeout_s=5)
        assert replies == [b"a", b"b"]
        await link.gather("unheard", b"", on_reply, timeout_s=0.01)
        assert replies == [b"a", b"b"], "a timeout must not add replies"

    run(test)


def test_request_is_retried_after_disconnect() -> None:
    async def test() -> None:
        link = Link(FakeRouter(hang_up, echo).connect)
        assert await link.request("s", b"x", timeout_s=5) == b"s x"

    run(test)


def test_request_is_retried_only_once() -> None:
    async def test() -> None:
        link = Link(FakeRouter(hang_up, hang_up, echo).connect)
        with pytest.raises(LinkLostError):
            await link.request("s", b"", timeout_s=5)

    run(test)


def test_request_fails_without_router() -> None:
    async def test() -> None:
        with pytest.raises(LinkLostError):
            await Link(FakeRouter().connect).request("s", b"", timeout_s=5)

    run(test)


def test_request_times_out() -> None:
    async def test() -> None:
        link = Link(FakeRouter(never_reply).connect)
        with pytest.raises(LinkTimeoutError):
            await link.request("s", b"", timeout_s=0.01)

    run(test)


@pytest.mark.parametrize("serve", [reply_no_responders, reply_oversized])
def test_no_responders_or_invalid_reply_raises(serve: Serve) -> None:
    async def test() -> None:
        link = Link(FakeRouter(serve).connect)
        with pytest.raises(LinkLostError):
            await link.request("s", b"", timeout_s=5)

    run(test)


def test_reply_subject_may_contain_a_vertical_tab() -> None:
    async def reply_with_reply_subject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        _, reply, _ = await read_request(reader)
        writer.write(b"MSG %b 1 a\x0bb 2\r\nok\r\n" % reply)
        await reader.read()

    async def test() -> None:
        link = Link(FakeRouter(reply_with_reply_subject).connect)
        assert await link.request("a", b"", timeout_s=DEADLINE_S) == b"ok"

    run(test)


def test_error_in_a_handler_fails_only_its_request() -> None:
    def fail(payload: bytes) -> bool:
        raise KeyError(payload)

    async def test() -> None:
        link = Link(FakeRouter(echo).connect)
        with pytest.raises(KeyError):
            await link.gather("s", b"", fail, timeout_s=5)
        assert await link.request("s", b"x", timeout_s=5) == b"s x"

    run(test)
