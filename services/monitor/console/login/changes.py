"""Changes something as the user. Each change needs a confirmation, is sent once, and is logged."""

from __future__ import annotations

import time
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from services.monitor.console.login.requests import KEY_OPERATION, Request, check_key, check_name
from services.shared.client.client import RequestError
from services.shared.client.errors import CommandError
from services.shared.client.jetstream import JetStream
from services.shared.client.redrive.letters import Selection, get_message
from services.shared.client.redrive.run import Redrive
from services.shared.client.redrive.sender import Sender
from services.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from services.shared.wire.times import SECOND_NS, rfc3339

MAINTENANCE_TIMEOUT_S: Final = 120.0

_Sequence = Annotated[int, Meta(ge=0, le=1 << 62)]


class Change(Request, frozen=True, kw_only=True):
    """A request that changes something.

    Each has `describe`, which gives a text without the payload for the log, and `run`, which returns the outcome or raises
    CommandError.
    """

    confirmed: bool = False


class _Outcome(Struct, frozen=True):
    seq: int = 0
    purged: int = 0
    data: object = None


async def _send(api: JetStream, subject: str, body: object = None, *, timeout_s: float = 0) -> _Outcome:
    encoded = b"" if body is None else msgspec.json.encode(body)
    return api.decode(await api.request(subject, encoded, timeout_s=timeout_s), _Outcome)


def _encode_headers(lines: list[str]) -> bytes:
    for line in lines:
        name, colon, _ = line.partition(":")
        if not (name and colon and name.isascii() and name.isprintable() and " " not in name):
            raise CommandError("each header must be a line NAME: VALUE")
    return "".join(f"{line}\r\n" for line in ("NATS/1.0", *lines, "")).encode() if lines else b""


class Publish(Change, frozen=True, tag="publish"):
    subject: str
    headers: str = ""
    payload: str = ""

    def describe(self) -> str:
        return f"publish {len(self.payload.encode())} bytes on {self.subject!r}"

    async def run(self, api: JetStream) -> str:
        if not is_valid_literal_subject(self.subject):
            raise CommandError(f"{self.subject!r} is not a subject without wildcards")
        headers = _encode_headers([line for line in self.headers.splitlines() if line.strip()])
        api.client.publish(self.subject, self.payload.encode(), headers=headers)
        await api.client.flush(published=self.subject)
        return "The server has accepted the message."


class PutKey(Change, frozen=True, tag="put_key"):
    """Sets a key, unless it has changed since `revision`. With revision 0 it must not exist."""

    stream: str
    key: str
    revision: _Sequence
    payload: str = ""

    def describe(self) -> str:
        return f"set key {self.key!r} of {self.stream}"

    async def run(self, api: JetStream) -> str:
        return f"The key has revision {await self._store(api, [])}."

    async def _store(self, api: JetStream, headers: list[str]) -> int:
        if not self.key:
            raise CommandError("the key is empty")
        subject, revision = check_key(self.stream, self.key), self.revision
        if not revision and (last := await get_message(api, self.stream, last_by_subj=subject)):
            if not any(header.name in (KEY_OPERATION, "Nats-Marker-Reason") for header in last.headers):
                raise CommandError(f"the key {self.key} exists already")
            revision = last.seq
        guards = [f"Nats-Expected-Stream: {self.stream}", f"Nats-Expected-Last-Subject-Sequence: {revision}"]
        ack = await api.request(subject, self.payload.encode(), headers=_encode_headers(headers + guards))
        return api.decode(ack, _Outcome).seq


class DeleteKey(PutKey, frozen=True, tag="delete_key"):
    def describe(self) -> str:
        return f"delete key {self.key!r} of {self.stream}"

    async def run(self, api: JetStream) -> str:
        await self._store(api, [f"{KEY_OPERATION}: DEL"])
        return "The key is deleted."


class RedriveLetter(Change, frozen=True, tag="redrive"):
    stream: str
    seq: Annotated[int, Meta(ge=1, le=1 << 62)]

    def describe(self) -> str:
        return f"redrive dead letter {self.seq} of {self.stream}"

    async def run(self, api: JetStream) -> str:
        notes, stream = list[str](), await api.stream(check_name(self.stream))
        sender = Sender(api, source=self.stream, to_subject=None, report=notes.append)
        one = Selection(
            subject=">", origin=None, consumer=None, reason=None, first_seq=self.seq, last_seq=self.seq, limit=1
        )
        try:
            outcome = await Redrive(api, sender, stream=stream, selection=one, report=notes.append).run(
                dry_run=False, keep=False
            )
        except CommandError as error:
            raise CommandError(
                "; ".join([*(note for note in notes if note.startswith("skipped")), str(error)])
            ) from None
        if not outcome["sent"]:
            raise CommandError(f"{self.stream} has no dead letter {self.seq}")
        return "The message is back in its origin stream."


class Purge(Change, frozen=True, tag="purge"):
    stream: str
    subject: str = ""

    def describe(self) -> str:
        return f"purge {self.stream}" + f" on {self.subject!r}" * bool(self.subject)

    async def run(self, api: JetStream) -> str:
        if self.subject and not is_valid_subject(self.subject):
            raise CommandError(f"{self.subject!r} is not a valid subject")
        body = {"filter": self.subject} if self.subject else None
        outcome = await _send(api, f"{api.prefix}STREAM.PURGE.{check_name(self.stream)}", body)
        return f"{outcome.purged:,} message(s) were deleted."


class Pause(Change, frozen=True, tag="pause"):
    """Pauses a consumer, or resumes it with 0 minutes."""

    stream: str
    consumer: str
    minutes: Annotated[int, Meta(ge=0, le=10_000_000)]

    def describe(self) -> str:
        consumer = f"consumer {self.consumer} of {self.stream}"
        return f"pause {consumer} for {self.minutes} minutes" if self.minutes else f"resume {consumer}"

    async def run(self, api: JetStream) -> str:
        until = rfc3339((int(time.time()) + 60 * self.minutes) * SECOND_NS)
        subject = f"{api.prefix}CONSUMER.PAUSE.{check_name(self.stream)}.{check_name(self.consumer)}"
        await _send(api, subject, {"pause_until": until} if self.minutes else None)
        return f"The consumer is paused until {until}." if self.minutes else "The consumer is not paused."


class MoveLeader(Change, frozen=True, tag="move_leader"):
    stream: str

    def describe(self) -> str:
        return f"move the leader of {self.stream}"

    async def run(self, api: JetStream) -> str:
        await _send(api, f"{api.prefix}STREAM.LEADER.STEPDOWN.{check_name(self.stream)}")
        return "The leader has stepped down."


async def _send_as_system(api: JetStream, subject: str, body: object = None, *, timeout_s: float = 0) -> _Outcome:
    try:
        reply = await api.client.request(subject, msgspec.json.encode(body or {}), timeout_s=timeout_s)
    except RequestError as error:
        raise CommandError(
            f"the server did not take {subject} ({error}); it needs a user of the system account"
        ) from None
    return api.decode(api.check(reply.payload, subject), _Outcome)


class MoveMetaLeader(Change, frozen=True, tag="move_meta_leader"):
    def describe(self) -> str:
        return "move the meta leader"

    async def run(self, api: JetStream) -> str:
        await _send_as_system(api, f"{api.prefix}META.LEADER.STEPDOWN")
        return "The meta leader has stepped down."


class Close(Change, frozen=True, tag="close"):
    server: str
    server_id: str
    cid: _Sequence

    def describe(self) -> str:
        return f"close connection {self.cid} on {self.server} ({self.server_id})"

    async def run(self, api: JetStream) -> str:
        await _send_as_system(api, f"$SYS.REQ.SERVER.{check_name(self.server_id)}.KICK", {"cid": self.cid})
        return "The connection is closed."


class Drain(Change, frozen=True, tag="drain"):
    server: str
    server_id: str

    def describe(self) -> str:
        return f"{self.__struct_config__.tag} {self.server} ({self.server_id})"

    async def run(self, api: JetStream) -> str:
        subject, body = (
            f"$SYS.REQ.SERVER.{check_name(self.server_id)}.MAINTENANCE",
            {"action": self.__struct_config__.tag},
        )
        return f"{self.server} {(await _send_as_system(api, subject, body, timeout_s=MAINTENANCE_TIMEOUT_S)).data}."


class Balance(Drain, frozen=True, tag="balance"):
    """Like a drain, but moves only the leaders beyond the node's share."""
