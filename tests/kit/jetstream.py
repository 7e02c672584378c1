"""A JetStream client over a raw connection, and the request tables in `spec/jetstream`."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.raw_client import EXPECT_TIMEOUT_S, Message, RawClient, raw_client
from tests.kit.servers import Server

SPEC_DIR = Path(__file__).resolve().parents[2] / "spec" / "jetstream"
NO_REPLY_PREFIX = "~ "
HEADERS_END = "␍"
JETSTREAM = "jetstream { store_dir: $FOLDER/js }\nserver_name: n1\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One request from a table. `no_reply` means that no response is expected."""

    source_line: str
    subject: str
    headers: bytes
    body: bytes
    no_reply: bool


def rows(table: str) -> list[Row]:
    """Return the requests of a table, in order."""
    lines = (SPEC_DIR / f"{table}.txt").read_text(encoding="utf-8").splitlines()
    return [_parse_row(line) for line in lines if line and not line.startswith("# ")]


def _parse_row(line: str) -> Row:
    subject, _, rest = line.removeprefix(NO_REPLY_PREFIX).partition(" ")
    fields, found, body = rest.partition(HEADERS_END)
    headers = header_block(*(field.strip() for field in fields.split(";"))) if found else b""
    return Row(
        source_line=line,
        subject=subject,
        headers=headers,
        body=(body.removeprefix(" ") if found else rest).encode(),
        no_reply=line.startswith(NO_REPLY_PREFIX),
    )


def header_block(*fields: str) -> bytes:
    """Encode header lines as a NATS header block."""
    return "\r\n".join(("NATS/1.0", *fields, "", "")).encode()


class JetStreamClient:
    """Sends JetStream requests over one connection, one at a time."""

    def __init__(self, client: RawClient) -> None:
        self.client = client
        self._inbox = ""
        self._request_ids = itertools.count(1)

    async def open(self) -> JetStreamClient:
        """Subscribe to the reply inbox."""
        # Requests can outlive their client, so the inbox is unique. A restarted router uses its client IDs again.
        self._inbox = f"_INBOX.{self.client.info['server_id']}.{self.client.info['client_id']}-{time.time_ns():x}"
        await self.client.subscribe(f"{self._inbox}.>", sid="js")
        return self

    async def send(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> str:
        """Send a request and return its reply subject."""
        reply = f"{self._inbox}.{next(self._request_ids)}"
        if headers:
            line = f"HPUB {subject} {reply} {len(headers)} {len(headers) + len(body)}"
        else:
            line = f"PUB {subject} {reply} {len(body)}"
        await self.client.send(f"{line}\r\n".encode() + headers + body + b"\r\n")
        return reply

    async def request(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> Message:
        """Send a request and return the response, which must be the next message."""
        reply = await self.send(subject, body, headers=headers)
        message = await self.client.expect_message()
        assert message.subject == reply, (
            f"expected the response to {subject}, got {message.subject}: {message.payload!r}"
        )
        return message

    async def expect_no_reply(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> None:
        """Assert that a request gets no response, by checking that the response to a later request arrives first."""
        await self.send(subject, body, headers=headers)
        await self.request("$JS.API.INFO")

    async def api(self, call: str, **params: Any) -> dict[str, Any]:
        """Call `$JS.API.<call>` and return the response, which must not be an error."""
        response = await self.api_unchecked(call, **params)
        assert "error" not in response, f"{call} failed: {response['error']}"
        return response

    async def expect_api_error(self, call: str, err_code: int, **params: Any) -> str:
        """Assert that an API call fails with `err_code`, and return the error description."""
        response = await self.api_unchecked(call, **params)
        error = response.get("error", {})
        assert error.get("err_code") == err_code, f"expected {call} to fail with {err_code}, got {response}"
        return str(error["description"])

    async def api_unchecked(self, call: str, **params: Any) -> dict[str, Any]:
        """Call `$JS.API.<call>` and return the response, even if it is an error."""
        body = json.dumps(params).encode() if params else b""
        response: dict[str, Any] = (await self.request(f"$JS.API.{call}", body)).json()
        return response

    async def try_api(self, call: str, *, within_s: float = 5.0, domain: str = "", **params: Any) -> dict[str, Any]:
        """Call the API and return the response, or an empty dict on error or timeout."""
        body = json.dumps(params).encode() if params else b""
        reply = await self.send(f"$JS.{domain}.API.{call}" if domain else f"$JS.API.{call}", body)
        with trio.move_on_after(within_s):
            while True:
                message = await self.client.expect_message(within_s=within_s)
                if message.subject == reply:
                    response: dict[str, Any] = message.json() if message.payload else {}
                    return {} if "error" in response else response
        return {}

    async def is_available(self, *, domain: str = "") -> bool:
        """Return whether the JetStream API responds."""
        return bool(await self.try_api("INFO", within_s=1.0, domain=domain))

    async def create_stream(self, name: str, **config: Any) -> dict[str, Any]:
        """Create a stream, by default with the subjects `<name>.>`."""
        return await self.api(f"STREAM.CREATE.{name}", **{"name": name, "subjects": [f"{name}.>"], **config})

    async def create_consumer(self, stream: str, name: str, **config: Any) -> dict[str, Any]:
        """Create a consumer, by default durable with explicit acks."""
        config = {"durable_name": name, "ack_policy": "explicit", **config}
        return await self.api(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config)

    async def state(self, stream: str) -> dict[str, Any]:
        """Return the stream's state."""
        state: dict[str, Any] = (await self.api(f"STREAM.INFO.{stream}"))["state"]
        return state

    async def wait_for_messages(self, stream: str, count: int, *, within_s: float = 30.0) -> None:
        """Wait until a stream has exactly `count` messages."""

        async def is_stored() -> bool:
            return (await self.try_api(f"STREAM.INFO.{stream}", within_s=1)).get("state", {}).get("messages") == count

        await eventually(is_stored, within_s=within_s, what=f"{count} messages in {stream}")

    async def begin_secure_delete(self, stream: str, seq: int) -> None:
        """Delete a message securely, without waiting for the response, which follows the erasure."""
        await self.client.publish(f"$JS.API.STREAM.MSG.DELETE.{stream}", json.dumps({"seq": seq}).encode())

        async def is_deleted() -> bool:
            response = await self.api_unchecked(f"STREAM.MSG.GET.{stream}", seq=seq)
            return bool(response.get("error", {}).get("err_code") == 10037)

        await eventually(is_deleted, what=f"the deletion of message {seq}")

    async def create_stream_when_ready(self, name: str, **config: Any) -> None:
        """Create a stream, retrying until the cluster has enough nodes for it."""
        config = {"name": name, "subjects": [f"{name}.>"], **config}
        await eventually(lambda: self.try_api(f"STREAM.CREATE.{name}", **config), within_s=30, what=f"stream {name}")

    async def wait_for_stream_interest(self, subject: str) -> None:
        """Wait until a stream answers on `subject`, by publishing a message that it must reject.

        A nats-server cluster sends API responses and account interest over different routes, so a create response can
        arrive before the interest does.
        """

        async def is_rejected() -> bytes:
            return (await self.request(subject, headers=header_block("Nats-Expected-Stream: *"))).payload

        await eventually(is_rejected, within_s=30, what=f"a stream on {subject}")

    async def wait_for_consumer_interest(self, stream: str, consumer: str) -> None:
        """Like `wait_for_stream_interest`, with a malformed pull request."""

        async def is_rejected() -> bool:
            with trio.move_on_after(1):
                return b" 400 " in (await self.request(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", b"{")).header
            return False

        await eventually(is_rejected, within_s=30, what=f"consumer {consumer} to accept pulls")

    async def publish(self, subject: str, payload: bytes = b"x", *fields: str) -> dict[str, Any]:
        """Publish a message and return the PubAck."""
        headers = header_block(*fields) if fields else b""
        response: dict[str, Any] = (await self.request(subject, payload, headers=headers)).json()
        return response

    async def pull(self, stream: str, consumer: str, body: Any = "") -> None:
        """Send a pull request without waiting for the messages."""
        text = body if isinstance(body, str) else json.dumps(body)
        await self.send(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", text.encode())

    async def next_delivery(self) -> Message:
        """Return the next message, which must be a consumer delivery with an ack subject."""
        message = await self._next_pushed()
        content = message.header + message.payload
        assert message.reply.startswith("$JS.ACK."), f"expected a consumer delivery, got {content!r}"
        return message

    async def _next_pushed(self) -> Message:
        return await self.client.expect_message()

    async def next_status(self) -> str:
        """Return the status line of the next message, which must be a status message."""
        message = await self.client.expect_message()
        assert message.header.startswith(b"NATS/1.0 "), f"expected a status message, got {message.payload!r}"
        return message.header.split(b"\r\n")[0].removeprefix(b"NATS/1.0 ").decode()

    async def ack(self, message: Message, ack_type: bytes = b"+ACK") -> None:
        """Acknowledge a message and wait for the server's confirmation."""
        assert (await self.request(message.reply, ack_type)).payload == b""


class ClusterJetStreamClient(JetStreamClient):
    """A client that tolerates the late or duplicate responses that a leader change can cause."""

    async def request(
        self, subject: str, body: bytes = b"", *, headers: bytes = b"", within_s: float = EXPECT_TIMEOUT_S
    ) -> Message:
        """Send a request and return its response, skipping responses to earlier requests."""
        reply = await self.send(subject, body, headers=headers)
        while (message := await self.client.expect_message(within_s=within_s)).subject != reply:
            pass
        return message

    async def _next_pushed(self) -> Message:
        """Skip API responses. The meta leader sends a late second one for a stream whose host has only just joined."""
        while (message := await self.client.expect_message()).payload.startswith(b'{"type":"io.nats.jetstream.api.'):
            pass
        return message


@asynccontextmanager
async def jetstream_client(server: Server, user: str = "") -> AsyncIterator[JetStreamClient]:
    """Connect a JetStream client to a server. The password is the same as the user name."""
    async with raw_client(server) as client:
        await client.connect(headers=True, no_responders=True, **({"user": user, "pass": user} if user else {}))
        yield await ClusterJetStreamClient(client).open()


async def try_request(js: JetStreamClient, subject: str, body: bytes = b"", *fields: str) -> Message | None:
    """Return the reply, or None after a one-second timeout."""
    with trio.move_on_after(1):
        return await js.request(subject, body, headers=header_block(*fields) if fields else b"")
    return None


async def try_publish(js: JetStreamClient, subject: str, text: str) -> dict[str, Any] | None:
    """Publish with a message ID and return the PubAck, or None on failure."""
    reply = await try_request(js, subject, text.encode(), f"Nats-Msg-Id: {text}")
    return reply.json() if reply and reply.payload and "error" not in reply.json() else None
