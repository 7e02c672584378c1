"""Reads messages and keys as the user."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from typing import Annotated, Final

from msgspec import Meta, Struct

from services.monitor.console.login.requests import KEY_OPERATION, Request, check_key, check_name
from services.shared.client.errors import CommandError
from services.shared.client.jetstream import JetStream
from services.shared.client.redrive.letters import StoredMessage, get_message, parse_letter
from services.shared.subjects.tokens import is_valid_subject

PAGE_MESSAGES: Final = 20
PREVIEW_BYTES: Final = 4096

_Count = Annotated[int, Meta(ge=0, le=1 << 62)]


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored message. Its `payload` is text, or base64 if it `is_binary`. `dead_letter` says where it came from."""

    seq: int
    time: str
    subject: str
    headers: list[str]
    size: int
    payload: str
    is_binary: bool = False
    is_cut: bool = False
    dead_letter: str = ""
    key: str = ""


class Messages(Struct, frozen=True):
    """`older` and `newer` are the positions of the pages before and after this one. There is no older one at 0."""

    messages: list[Message]
    older: int = 0
    newer: int = 0
    has_more: bool = False


def describe(stored: StoredMessage, *, bytes_max: int = PREVIEW_BYTES, key: str = "") -> Message:
    try:
        payload, is_binary = stored.data.decode()[:bytes_max], False
    except UnicodeDecodeError:
        payload, is_binary = b64encode(stored.data[:bytes_max]).decode(), True
    letter = parse_letter(stored)
    return Message(
        seq=stored.seq,
        time=stored.time.isoformat(),
        subject=stored.subject,
        headers=[_printable(header.line[:PREVIEW_BYTES]) for header in stored.headers],
        size=len(stored.data),
        payload=payload,
        is_binary=is_binary,
        is_cut=len(stored.data) > (bytes_max if is_binary else len(payload.encode())),
        dead_letter=_printable(f"{letter.origin} > {letter.consumer}, {letter.reason}") if letter else "",
        key=key,
    )


def _printable(text: str) -> str:
    return text.encode(errors="surrogateescape").decode(errors="replace")


class ReadMessages(Request, frozen=True, tag="read_messages"):
    """Reads a page from the sequence `start` on. Without one, it reads the last page, or the first that matches."""

    stream: str
    start: _Count = 0
    subject: str = ""

    async def run(self, api: JetStream) -> Messages:
        if self.subject and not is_valid_subject(self.subject):
            raise CommandError(f"{self.subject!r} is not a valid subject")
        state, found = (await api.stream(check_name(self.stream))).state, list[Message]()
        start = self.start or (1 if self.subject else state.last_seq - PAGE_MESSAGES + 1)
        seq = start = max(start, state.first_seq, 1)
        while len(found) < PAGE_MESSAGES and seq <= state.last_seq:
            stored = await get_message(api, self.stream, seq=seq, next_by_subj=self.subject or ">")
            found += [describe(stored)] if stored else []
            seq = (stored.seq if stored else state.last_seq) + 1
        older = max(start - PAGE_MESSAGES, state.first_seq) if start > max(state.first_seq, 1) else 0
        return Messages(found, older, seq, has_more=seq <= state.last_seq)


class ReadMessage(Request, frozen=True, tag="read_message"):
    """Reads one message whole."""

    stream: str
    seq: _Count

    async def run(self, api: JetStream) -> Messages:
        if (stored := await get_message(api, check_name(self.stream), seq=self.seq)) is None:
            raise CommandError(f"{self.stream} no longer has a message {self.seq}")
        return Messages([describe(stored, bytes_max=len(stored.data))])


class _Subjects(Struct, frozen=True):
    subjects: Mapping[str, int] = {}


class _SubjectsPage(Struct, frozen=True):
    state: _Subjects
    total: int = 0


class ReadKeys(Request, frozen=True, tag="read_keys"):
    """Reads the values of a page of keys, in the order of the keys. `start` counts from 1, and `subject` filters keys."""

    stream: str
    start: _Count = 0
    subject: str = ""

    async def run(self, api: JetStream) -> Messages:
        prefix, offset = check_key(self.stream, ""), max(self.start - 1, 0)
        if not is_valid_subject(pattern := prefix + (self.subject or ">")):
            raise CommandError(f"{self.subject!r} is not a key or a pattern such as users.*")
        page = await api.read(
            _SubjectsPage, f"STREAM.INFO.{self.stream}", {"subjects_filter": pattern, "offset": offset}
        )
        subjects, found = sorted(page.state.subjects)[:PAGE_MESSAGES], list[Message]()
        for subject in subjects:
            stored = await get_message(api, self.stream, last_by_subj=subject)
            if stored and not any(header.name in (KEY_OPERATION, "Nats-Marker-Reason") for header in stored.headers):
                found.append(describe(stored, key=subject.removeprefix(prefix)))
        end = offset + len(subjects)
        return Messages(found, max(offset - PAGE_MESSAGES, 0) + 1 if offset else 0, end + 1, has_more=end < page.total)
