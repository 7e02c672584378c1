"""Parses and selects stored dead letters."""

from __future__ import annotations

from datetime import datetime
from typing import Final, NamedTuple

from msgspec import Struct

_PREFIX: Final = "Natsfleet-Dead-Letter-"
_RENAMED_PREFIX: Final = "Natsfleet-Original-"


class Header(NamedTuple):
    """One header line. Names may repeat."""

    name: str
    value: str


class StoredMessage(Struct, frozen=True):
    """A message as `STREAM.MSG.GET` returns it."""

    subject: str
    seq: int
    time: datetime
    hdrs: bytes = b""
    data: bytes = b""


class Letter(Struct, frozen=True, kw_only=True):
    """A dead letter. `headers` are the application's; `renamed` were `Nats-*` headers of the original."""

    message: StoredMessage
    origin: str
    consumer: str
    reason: str
    has_content: bool
    headers: list[Header]
    renamed: list[Header]

    def __str__(self) -> str:
        return f"{self.message.seq} ({self.origin} > {self.consumer}, {self.message.subject!r}, {self.reason})"


def parse_letter(message: StoredMessage) -> Letter | None:
    """Return None for a message that is not a dead letter.

    The server stores a letter under its original subject, which a client cannot do by publishing to the stream.
    """
    lines = (line.partition(":") for line in message.hdrs.decode(errors="surrogateescape").split("\r\n")[1:] if line)
    headers = [Header(name, value.strip()) for name, _, value in lines]
    own = {name.removeprefix(_PREFIX): value for name, value in headers if name.startswith(_PREFIX)}
    if not own.keys() >= {"Stream", "Consumer", "Reason"} or own.get("Subject") != message.subject:
        return None
    renamed: dict[str, Header] = {}
    for header in headers:
        if header.name.startswith(_RENAMED_PREFIX):
            renamed.setdefault(header.name, header)  # later ones come from earlier redrives
    return Letter(
        message=message,
        origin=own["Stream"],
        consumer=own["Consumer"],
        reason=own["Reason"],
        has_content="Content" not in own,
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
