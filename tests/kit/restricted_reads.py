"""Accounts that restrict stream reads, and a client that reports what a read returned."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from tests.kit.eventually import eventually
from tests.kit.jetstream import ClusterJetStreamClient
from tests.kit.raw_client import EXPECT_TIMEOUT_S, Message, RawClient, raw_client
from tests.kit.servers import Server

DENIED = "403 Subscribe Permissions Violation For Stored Subject"
UNKNOWN = "403 Subscribe Permissions Of Reader Unknown"
REVOKED = (
    'Permissions Violation for Subscription to "{}" '
    "(it receives stream messages on a subject that the user may not subscribe to)"
)
PERMISSIONS = """permissions { subscribe {
    allow: ["_INBOX.>", "push.>", "*.open.>", "$KV.B.open.>", "$O.open.>"], deny: "*.open.hidden"
} }"""


def users(prefix: str = "", *, permissions: str = PERMISSIONS) -> str:
    """Return a `users` option with an unrestricted `admin` and a restricted `reader`."""
    admin, reader = (f"user: {prefix}{name}, password: {prefix}{name}" for name in ("admin", "reader"))
    return f"users: [{{ {admin} }}, {{ {reader}, {permissions} }}]"


def summarize(message: Message) -> str:
    """Return the status line of a status message, or else the payload."""
    return message.header.partition(b"\r\n")[0].removeprefix(b"NATS/1.0").strip().decode() or message.payload.decode()


class Reader(ClusterJetStreamClient):
    """Reaches the API under `prefix`."""

    def __init__(self, client: RawClient, prefix: str) -> None:
        super().__init__(client)
        self._prefix = prefix

    async def send(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> str:
        return await super().send(subject.replace("$JS.API", self._prefix, 1), body, headers=headers)

    async def read(self, call: str, *, headers: bytes = b"", **params: Any) -> str:
        """Make a pull or a direct get and summarize the first answer. Retries until the interest has propagated."""

        async def try_read() -> str:
            await self.send(f"$JS.API.{call}", json.dumps(params).encode() if params else b"", headers=headers)
            answer = await self.next_summary()
            return "" if answer == "503" else answer

        return await eventually(try_read, within_s=EXPECT_TIMEOUT_S, what=f"a responder for {call}")

    async def next_summary(self) -> str:
        """Summarize the next message that is not an API response."""
        return summarize(await self._next_pushed())

    async def expect_forbidden(self, call: str, cause: str = "", **params: Any) -> None:
        """Assert that an API call is rejected for its permissions, and that the error names `cause`."""
        error = (await self.api_unchecked(call, **params)).get("error", {})
        assert (error.get("code"), error.get("err_code")) == (403, 10003), f"{call} {params}: {error}"
        assert error["description"].startswith("permissions violation: ") and cause in error["description"], error

    async def expect_forbidden_consumer(self, stream: str, name: str, cause: str = "", **config: Any) -> None:
        """Like `expect_forbidden`, for creating or updating a durable consumer."""
        config = {"durable_name": name, "ack_policy": "explicit", **config}
        await self.expect_forbidden(f"CONSUMER.CREATE.{stream}.{name}", cause, stream_name=stream, config=config)

    async def fill(self, stream: str, **config: Any) -> None:
        """Create a stream with one message on each of `open.a`, `secret.a`, `open.hidden` and `open.b`."""
        await self.create_stream_when_ready(stream, allow_direct=True, **config)
        await self.wait_for_stream_interest(f"{stream}.x")
        for name in ("open.a", "secret.a", "open.hidden", "open.b"):
            assert "error" not in await self.publish(f"{stream}.{name}", name.encode())


@asynccontextmanager
async def connect_reader(server: Server, user: str, prefix: str = "$JS.API") -> AsyncIterator[Reader]:
    """Connect a user whose password is its name."""
    async with raw_client(server) as client:
        await client.connect(headers=True, no_responders=True, user=user, **{"pass": user})
        reader = Reader(client, prefix)
        await reader.open()
        yield reader
