"""Lists, edits and deletes the keys of a bucket."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import islice
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.monitor.console.login.messages import LANES, PAGE_MESSAGES, SEARCH_S, Messages, gather, require_message
from natsfleet.monitor.console.login.payloads import Encoding, Message, describe, to_bytes, to_editable
from natsfleet.monitor.console.login.requests import (
    Change,
    Count,
    Impact,
    Outcome,
    Request,
    check_filter,
    check_name,
    user_of,
)
from natsfleet.monitor.console.login.text_search import contains_text
from natsfleet.monitor.console.settings import parse_ttl
from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage, get_message
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.operations.errors import ConditionError
from natsfleet.shared.operations.keys import DELETE_HEADERS, Bucket, is_marker
from natsfleet.shared.problems.formatting import format_bytes
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.times import format_go_duration
from natsfleet.shared.wire.typed_values import spell_duration

_TTL: Final = "Nats-TTL"
_SERVER_HEADER_PREFIXES: Final = (
    *("nats-expected-", "nats-batch-", "nats-schedul", "nats-trace-", "nats-required-api-level"),
    *("nats-msg-id", "nats-rollup", "nats-stream-source", "nats-ttl"),
)
"""The starts of the headers that told the server how to store one revision, and do not belong to the next."""
SUBJECTS_PER_PAGE: Final = 100_000
DIRECT_SUBJECTS: Final = 1000
DIRECT_BYTES_MAX: Final = 4 << 20
_END_OF_BATCH: Final = "204"

Show: TypeAlias = Callable[[StoredMessage], Message | None]


class _Subjects(Struct, frozen=True):
    subjects: Mapping[str, int] = {}


class SubjectsPage(Struct, frozen=True):
    """The message counts of one page of a stream's `total` matching subjects."""

    state: _Subjects
    total: int = 0


async def read_subjects(api: JetStream, stream: str, pattern: str, offset: int = 0) -> SubjectsPage:
    return await api.read(SubjectsPage, f"STREAM.INFO.{stream}", {"subjects_filter": pattern, "offset": offset})


async def _find_hidden(api: JetStream, stream: str, subjects: Sequence[str], show: Show, log: Logger) -> set[str]:
    """Return subjects whose last messages need not be shown. One direct get is much faster than a request for each."""
    hidden: set[str] = set()
    try:
        with api.client.inbox(timeout_s=0) as inbox:
            inbox.asked = f"{api.prefix}DIRECT.GET.{stream}"
            request = {"multi_last": subjects, "max_bytes": DIRECT_BYTES_MAX}
            api.client.publish(inbox.asked, msgspec.json.encode(request), reply=inbox.subject)
            while not (reply := await inbox.next()).status:
                stored = StoredMessage("", 0, datetime.now(UTC), reply.headers, reply.payload)
                subject = next((each.value for each in stored.headers[::-1] if each.name == "Nats-Subject"), "")
                if subject and show(replace(stored, subject=subject)) is None:
                    hidden.add(subject)
        if not reply.status.startswith(_END_OF_BATCH):
            raise RequestError(reply.status)
    except RequestError as error:
        log.debug(f"Console: a direct get from {stream} failed, so its entries are read one by one: {error}")
    return hidden


async def list_latest(
    api: JetStream,
    info: StreamInfo,
    pattern: str,
    start: int,
    show: Show,
    log: Logger,
    *,
    name_of: Callable[[str], str] = str,
) -> Messages:
    """Return a page of the last messages on subjects, by name. `start` counts subjects from 1, also hidden ones.

    If the names have another order than the subjects, each of the server's pages is sorted by itself.
    """
    stream, offset, use_direct_get = info.name, max(start - 1, 0), bool(info.config.get("allow_direct"))
    skipped = offset % SUBJECTS_PER_PAGE
    page = await read_subjects(api, stream, pattern, offset - skipped)
    subjects = sorted(page.state.subjects, key=name_of)[skipped:]
    found, at, deadline_s = list[Message](), 0, time.monotonic() + SEARCH_S
    hidden, checked_until = set[str](), 4 * LANES
    while at < len(subjects) and len(found) < PAGE_MESSAGES and time.monotonic() < deadline_s:
        if use_direct_get and at >= checked_until:
            hidden = await _find_hidden(api, stream, subjects[at : (checked_until := at + DIRECT_SUBJECTS)], show, log)
            use_direct_get = bool(hidden)
        places = range(at, min(checked_until if use_direct_get else len(subjects), len(subjects)))
        unread = list(islice((place for place in places if subjects[place] not in hidden), LANES))
        messages = await gather(get_message(api, stream, last_by_subj=subjects[place]) for place in unread)
        at = unread[-1] + 1 if len(unread) == LANES else places.stop
        for place, stored in zip(unread, messages, strict=True):
            if len(found) == PAGE_MESSAGES:
                at = place
                break
            if shown := show(stored) if stored else _describe_unreadable(subjects[place]):
                found.append(shown)
    older, has_more = max(offset - PAGE_MESSAGES, 0) + 1 if offset else 0, offset + at < page.total
    return Messages(found, older, offset + at + 1, has_more, is_partial=has_more and len(found) < PAGE_MESSAGES)


def _describe_unreadable(subject: str) -> Message | None:
    """JSON cannot name a subject that is not UTF-8. Any other subject without a message has just been removed."""
    note = "The name is not UTF-8, so the console cannot read this entry."
    now = datetime.now(UTC).isoformat()
    return Message(seq=0, time=now, subject=subject, headers=[], size=0, payload=note) if "\ufffd" in subject else None


def bucket_prefix(info: StreamInfo, kind: str, namespace: str) -> str:
    """Return what a bucket's subjects start with. A mirror has those of its origin, unless it transforms them."""
    if not info.name.startswith(f"{kind}_"):
        raise CommandError(f"{info.name} is not a bucket of that kind")
    return f"{namespace}.{'*' if info.has_origin else info.name.removeprefix(f'{kind}_')}."


def _ttl_of(stored: StoredMessage) -> str:
    return next((header.value for header in stored.headers if header.name == _TTL), "")


class ReadKeys(Request, frozen=True, tag="read_keys"):
    """Reads the values of a page of keys. `subject` filters keys, and `text` is a part of a key or of its value.

    With `find_deleted`, a filter without wildcards also finds a deleted key, so that its history can be read.
    """

    stream: str
    start: Count = 0
    subject: str = ""
    text: str = ""
    find_deleted: bool = False

    async def run(self, api: JetStream, log: Logger) -> Messages:
        prefix = bucket_prefix(info := await api.stream(check_name(self.stream)), "KV", "$KV")
        return await list_latest(api, info, prefix + check_filter(self.subject), self.start, self._show, log)

    def _show(self, stored: StoredMessage) -> Message | None:
        key = stored.subject.split(".", 2)[2]
        is_wanted = contains_text(key.encode(), self.text) or contains_text(stored.data, self.text)
        if is_wanted and is_marker(stored) and self.find_deleted and is_valid_literal_subject(self.subject or ">"):
            return replace(describe(stored, key=key), is_deleted=True)
        return describe(stored, key=key) if is_wanted and not is_marker(stored) else None


class EditableValue(Struct, frozen=True):
    """The fields of `put_key` that save a value unchanged."""

    payload: str
    encoding: Encoding
    ttl: str


class ReadValue(Request, frozen=True, tag="read_value"):
    """Reads a revision for the editor."""

    stream: str
    seq: Count

    async def run(self, api: JetStream) -> EditableValue:
        stored = await require_message(api, self.stream, self.seq)
        return EditableValue(*to_editable(stored.data), _ttl_of(stored))


class _KeyChange(Change, frozen=True):
    """Changes a key, unless it has changed since `revision`. With revision 0 it must not exist."""

    stream: str
    key: str
    revision: Count
    payload: str = ""

    def _open(self, api: JetStream) -> Bucket:
        if not check_name(self.stream).startswith("KV_"):
            raise CommandError(f"{self.stream} is not a key-value bucket")
        return Bucket(user_of(api), self.stream.removeprefix("KV_"))

    async def _last(self, api: JetStream) -> StoredMessage | None:
        return await self._open(api).find_last(self.key)

    async def _store(self, api: JetStream, data: bytes, headers: Sequence[str], revision: int) -> int:
        try:
            return await self._open(api).write(self.key, data, headers, after=revision)
        except ConditionError as error:
            raise CommandError(f"{error}; the key has changed since it was shown") from None


class PutKey(_KeyChange, frozen=True, tag="put_key"):
    """Keeps the headers of the revision, and its TTL unless `ttl` is given. The TTL starts anew."""

    encoding: Encoding = "text"
    ttl: str | None = None

    def describe(self) -> str:
        return f"set key {self.key!r} of {self.stream}"

    def _choose_ttl(self, current: str) -> str:
        """Return the value of the header, or an empty string for none."""
        wanted = current if self.ttl is None else self.ttl.strip()
        if wanted in ("", current):
            return wanted
        ttl_ns = parse_ttl(wanted)
        return "never" if ttl_ns is None else format_go_duration(ttl_ns)

    async def _check_ttl(self, api: JetStream) -> None:
        """The server takes a TTL above the bucket's maximum age, and removes the key at that age."""
        wanted = (self.ttl or "").strip()
        if not wanted:
            return
        config = (await api.stream(check_name(self.stream))).config
        if not config.get("allow_msg_ttl"):
            raise CommandError("this bucket does not allow a time to live for a single key")
        max_age_ns = config.get("max_age", 0)
        if not max_age_ns:
            return
        ttl_ns = parse_ttl(wanted)
        if ttl_ns is not None and ttl_ns > max_age_ns:
            raise CommandError(
                f"this bucket removes every key after {spell_duration(max_age_ns)}; "
                "give a time to live that is no longer, or never"
            )

    async def _drops_history(self, api: JetStream, last: StoredMessage | None) -> bool:
        """An earlier revision that outlives this one would become the key's value again."""
        if last is None or is_marker(last) or self._choose_ttl(_ttl_of(last)) in ("", "never", _ttl_of(last)):
            return False
        return (await api.stream(self.stream)).config.get("max_msgs_per_subject") != 1

    async def assess(self, api: JetStream) -> Impact | None:
        await self._check_ttl(api)
        if not (self.ttl and self.revision and await self._drops_history(api, await self._last(api))):
            return None
        return Impact(
            f"This removes the earlier revisions of {self.key}, which would come back when it expires.", self.key
        )

    async def run(self, api: JetStream) -> Outcome:
        await self._check_ttl(api)
        data, last = to_bytes(self.payload, self.encoding), await self._last(api)
        revision, headers, ttl = self.revision, list[str](), ""
        if last is not None and not is_marker(last):
            if not revision:
                raise CommandError(f"the key {self.key} exists already")
            headers = [each.line for each in last.headers if not each.name.lower().startswith(_SERVER_HEADER_PREFIXES)]
            ttl = _ttl_of(last)
        elif last is not None:
            revision = revision or last.seq
        if ttl := self._choose_ttl(ttl):
            headers.append(f"{_TTL}: {ttl}")
        if await self._drops_history(api, last):
            headers.append("Nats-Rollup: sub")
        seq = await self._store(api, data, headers, revision)
        return Outcome(f"The key has revision {seq}.")


class DeleteKey(_KeyChange, frozen=True, tag="delete_key"):
    def describe(self) -> str:
        return f"delete key {self.key!r} of {self.stream}"

    async def assess(self, api: JetStream) -> Impact:
        last = await self._last(api)
        size = format_bytes(len(last.data) if last else 0)
        return Impact(f"This deletes one key, {self.key}, whose value has {size}.", self.key)

    async def run(self, api: JetStream) -> Outcome:
        await self._store(api, b"", DELETE_HEADERS, self.revision)
        return Outcome("The key is deleted.")
