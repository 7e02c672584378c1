"""Requests about streams over a raw connection, and the tables of them in `spec/jetstream`."""

from __future__ import annotations

import itertools
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.rawclient import EXPECT_S, Message, RawClient, raw_client
from tests.kit.servers import Server

FOLDER = Path(__file__).resolve().parents[2] / "spec" / "jetstream"
SILENT = "~ "
HEADERS_END = "␍"
JETSTREAM = "jetstream { store_dir: $FOLDER/js }\nserver_name: n1\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A request of a table. `silent`: nobody answers it."""

    written: str
    subject: str
    headers: bytes
    body: bytes
    silent: bool


def rows(table: str) -> list[Row]:
    """The requests of a table, in order."""
    lines = (FOLDER / f"{table}.txt").read_text(encoding="utf-8").splitlines()
    return [_row(line) for line in lines if line and not line.startswith("# ")]


def _row(line: str) -> Row:
    subject, _, rest = line.removeprefix(SILENT).partition(" ")
    fields, found, body = rest.partition(HEADERS_END)
    headers = header_block(*(field.strip() for field in fields.split(";"))) if found else b""
    return Row(
        written=line, subject=subject, headers=headers, body=(body.removeprefix(" ") if found else rest).encode(),
        silent=line.startswith(SILENT),
    )  # fmt: skip


def header_block(*fields: str) -> bytes:
    """A header block with these fields."""
    return "\r\n".join(("NATS/1.0", *fields, "", "")).encode()


class Asker:
    """Asks over one connection, one thing at a time."""

    def __init__(self, client: RawClient) -> None:
        self.client = client
        self._inbox = ""
        self._numbers = itertools.count(1)

    async def open(self) -> Asker:
        """Listens for answers."""
        # Requests outlive those who made them: each client of each server has an inbox of its own.
        self._inbox = f"_INBOX.{self.client.info['server_id']}.{self.client.info['client_id']}"
        await self.client.subscribe(f"{self._inbox}.>", sid="js")
        return self

    async def send(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> str:
        """Sends a request; where its answer comes."""
        reply = f"{self._inbox}.{next(self._numbers)}"
        if headers:
            line = f"HPUB {subject} {reply} {len(headers)} {len(headers) + len(body)}"
        else:
            line = f"PUB {subject} {reply} {len(body)}"
        await self.client.send(f"{line}\r\n".encode() + headers + body + b"\r\n")
        return reply

    async def ask(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> Message:
        """The answer to a request, which must be the next message."""
        reply = await self.send(subject, body, headers=headers)
        message = await self.client.expect_message()
        assert message.subject == reply, f"wanted the answer to {subject}, got {message.subject}: {message.payload!r}"
        return message

    async def ask_in_vain(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> None:
        """Nobody answers: the answer to a question that is asked afterwards comes first."""
        await self.send(subject, body, headers=headers)
        await self.ask("$JS.API.INFO")

    async def api(self, call: str, **members: Any) -> dict[str, Any]:
        """The answer to a request below `$JS.API.`, which must not be an error."""
        answer = await self.answer(call, **members)
        assert "error" not in answer, f"{call} was refused: {answer['error']}"
        return answer

    async def refused(self, call: str, err_code: int, **members: Any) -> str:
        """Why a request was refused, which must be for this reason."""
        answer = await self.answer(call, **members)
        error = answer.get("error", {})
        assert error.get("err_code") == err_code, f"wanted {call} to be refused with {err_code}, got {answer}"
        return str(error["description"])

    async def answer(self, call: str, **members: Any) -> dict[str, Any]:
        """The answer to a request below `$JS.API.`, whatever it is."""
        body = json.dumps(members).encode() if members else b""
        answer: dict[str, Any] = (await self.ask(f"$JS.API.{call}", body)).json()
        return answer

    async def try_api(self, call: str, *, within_s: float = 5.0, domain: str = "", **members: Any) -> dict[str, Any]:
        """The answer to a request that may get none, or an error: empty then."""
        body = json.dumps(members).encode() if members else b""
        reply = await self.send(f"$JS.{domain}.API.{call}" if domain else f"$JS.API.{call}", body)
        with trio.move_on_after(within_s):
            while True:
                message = await self.client.expect_message(within_s=within_s)
                if message.subject == reply:
                    answer: dict[str, Any] = message.json() if message.payload else {}
                    return {} if "error" in answer else answer
        return {}

    async def is_served(self, *, domain: str = "") -> bool:
        """Whether somebody answers for streams."""
        return bool(await self.try_api("INFO", within_s=1.0, domain=domain))

    async def stream(self, name: str, **config: Any) -> dict[str, Any]:
        """Makes a stream that holds `NAME.>`, unless told otherwise."""
        return await self.api(f"STREAM.CREATE.{name}", **{"name": name, "subjects": [f"{name}.>"], **config})

    async def consumer(self, stream: str, name: str, **config: Any) -> dict[str, Any]:
        """Makes a lasting consumer that wants acknowledgements, unless told otherwise."""
        config = {"durable_name": name, "ack_policy": "explicit", **config}
        return await self.api(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config)

    async def state(self, stream: str) -> dict[str, Any]:
        """What a stream holds."""
        state: dict[str, Any] = (await self.api(f"STREAM.INFO.{stream}"))["state"]
        return state

    async def until_stored(self, stream: str, count: int, *, within_s: float = 30.0) -> None:
        """Waits until a stream has exactly this many messages."""

        async def is_stored() -> bool:
            return (await self.try_api(f"STREAM.INFO.{stream}", within_s=1)).get("state", {}).get("messages") == count

        await eventually(is_stored, within_s=within_s, what=f"{count} messages in {stream}")

    async def until_created(self, name: str, **config: Any) -> None:
        """Creates a stream as soon as the cluster has enough nodes for it."""
        config = {"name": name, "subjects": [f"{name}.>"], **config}
        await eventually(lambda: self.try_api(f"STREAM.CREATE.{name}", **config), within_s=30, what=f"stream {name}")

    async def publish(self, subject: str, payload: bytes = b"x", *fields: str) -> dict[str, Any]:
        """The acknowledgement of a message."""
        headers = header_block(*fields) if fields else b""
        answer: dict[str, Any] = (await self.ask(subject, payload, headers=headers)).json()
        return answer

    async def pull(self, stream: str, consumer: str, body: Any = "") -> None:
        """Asks for messages; they are the next ones to come."""
        text = body if isinstance(body, str) else json.dumps(body)
        await self.send(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", text.encode())

    async def received(self) -> Message:
        """The next message, which must be one of a stream: it has a reply subject."""
        message = await self.client.expect_message()
        assert message.reply.startswith("$JS.ACK."), f"wanted a message of a stream, got {message.header!r}"
        return message

    async def status(self) -> str:
        """The next message, which must be about a request: what its first line says."""
        message = await self.client.expect_message()
        assert message.header.startswith(b"NATS/1.0 "), f"wanted a status, got {message.payload!r}"
        return message.header.split(b"\r\n")[0].removeprefix(b"NATS/1.0 ").decode()

    async def ack(self, message: Message, form: bytes = b"+ACK") -> None:
        """Acknowledges a message and waits until that is settled."""
        assert (await self.ask(message.reply, form)).payload == b""


class PatientAsker(Asker):
    """Asks a cluster, where a request may be answered late or twice when another node takes the lead."""

    async def ask(
        self, subject: str, body: bytes = b"", *, headers: bytes = b"", within_s: float = EXPECT_S
    ) -> Message:  # fmt: skip
        """The answer to a request; what comes for earlier ones is left aside."""
        reply = await self.send(subject, body, headers=headers)
        while (message := await self.client.expect_message(within_s=within_s)).subject != reply:
            pass
        return message


@asynccontextmanager
async def asker_at(server: Server, user: str = "") -> AsyncIterator[Asker]:
    """A client of a server. The password of `user` is the user name."""
    async with raw_client(server) as client:
        await client.connect(headers=True, no_responders=True, **({"user": user, "pass": user} if user else {}))
        yield await PatientAsker(client).open()
