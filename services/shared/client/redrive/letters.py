"""Parses and selects stored dead letters."""

from __future__ import annotations

from datetime import datetime
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.wire.integers import parse_int64
from natsfleet.shared.wire.jetstream_errors import ErrorCode

_PREFIX: Final = "Natsfleet-Dead-Letter-"
_RENAMED_PREFIX: Final = "Natsfleet-Original-"


class Header(NamedTuple):
    """One header line as it was stored, with surrogate escapes for bytes that are not UTF-8. Names may repeat."""

    line: str

    @property
    def name(self) -> str:
        return self.line.partition(":")[0]

    @property
    def value(self) -> str:
        return self.line.partition(":")[2].strip(" \t")


class StoredMessage(Struct, frozen=True):
    """A message as `STREAM.MSG.GET` returns it."""

    subject: str
    seq: int
    time: datetime
    hdrs: bytes = b""
    data: bytes = b""

    @property
    def headers(self) -> list[Header]:
        return [Header(line) for line in self.hdrs.decode(errors="surrogateescape").split("\r\n")[1:] if line]


class _GetResponse(Struct, frozen=True):
    message: StoredMessage


async def get_message(api: JetStream, stream: str, **request: int | str) -> StoredMessage | None:
    """Send `STREAM.MSG.GET`. Return None if there is no such message."""
    response = await api.find(_GetResponse, f"STREAM.MSG.GET.{stream}", request, missing=ErrorCode.MESSAGE_NOT_FOUND)
    return response.message if response else None


class Letter(Struct, frozen=True, kw_only=True):
    """A dead letter. `headers` are the application's; `renamed` were `Nats-*` headers of the original."""

    message: StoredMessage
    origin: str
    origin_seq: int
    consumer: str
    reason: str
    has_content: bool
    hops: int
    headers: list[Header]
    renamed: list[Header]

    def __str__(self) -> str:
        return f"{self.message.seq} ({self.origin} > {self.consumer}, {self.message.subject!r}, {self.reason})"


def parse_letter(message: StoredMessage) -> Letter | None:
    """Return None for a message that is not a dead letter.

    The server stores a letter under its original subject, which a client cannot do by publishing to the stream.
    """
    headers = message.headers
    own = {each.name.removeprefix(_PREFIX): each.value for each in headers if each.name.startswith(_PREFIX)}
    if not own.keys() >= {"Stream", "Consumer", "Reason"} or own.get("Subject") != message.subject:
        return None
    renamed: dict[str, Header] = {}
    for header in headers:
        if header.name.startswith(_RENAMED_PREFIX):
            renamed.setdefault(header.name, header)  # later ones come from earlier redrives
    return Letter(
        message=message,
        origin=own["Stream"],
        origin_seq=parse_int64(own.get("Sequence", "")) or 0,
        consumer=own["Consumer"],
        reason=own["Reason"],
        has_content="Content" not in own,
        hops=parse_int64(own.get("Hops", "")) or 1,
        headers=[header for header in headers if not header.name.startswith((_PREFIX, _RENAMED_PREFIX, "Nats-"))],
        renamed=list(renamed.values()),
    )


class Selection(Struct, frozen=True, kw_only=True):
    """The filters of a run. Sequences are those of the dead letter stream."""

    subject: str
    origin: str | None
    consumer: str | None
    reason: str | None
    first_seq: int
    last_seq: int | None
    limit: int | None

    def includes(self, letter: Letter) -> bool:
        """Apply the filters on headers. The scan applies the others."""
        return (
            self.origin in (None, letter.origin)
            and self.consumer in (None, letter.consumer)
            and self.reason in (None, letter.reason)
        )
