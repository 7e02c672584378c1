"""Reads and writes the records in an account's `$MQTT_sessions` stream.

A session's state is written with compare-and-set. Its other records are written on condition that the state is
unchanged, which fences a router that has lost the session. An empty record is a delete marker and removes itself.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final, NamedTuple

import msgspec

from services.router.mqtt.client import Client, ConflictError, RejectedError, Response, StoreError, header, status
from services.router.mqtt.streams import SESSIONS
from services.shared.engine.events import Delivery
from services.shared.wire.jetstream_errors import ErrorCode

STATE: Final = "state."
SUBSCRIPTIONS: Final = "subscriptions."
IN_FLIGHT: Final = "inflight."
MEMBERS: Final = "members."
"""The kinds of record. A record's name is its kind and a key."""

TRANSIENT_TTL: Final = b"Nats-TTL:60\r\n"
PAGE_RECORDS: Final = 256
HEADER_BYTES: Final = 512
"""Room for the headers of a record, including those that a direct get adds."""

_CONFLICTS: Final = (ErrorCode.WRONG_LAST_SEQUENCE, ErrorCode.WRONG_LAST_SEQUENCE_IN_BATCH)


class Record(NamedTuple):
    """A stored record. The sequence of a missing one is 0."""

    name: str
    seq: int
    payload: bytes


class Fence(NamedTuple):
    """The sequence at which a router claimed the session with this key."""

    key: str
    seq: int


class _PubAck(Response):
    seq: int = 0


class SessionStore:
    """`prefix` is set once the stream is open."""

    def __init__(self, client: Client) -> None:
        self.prefix = ""
        self._client = client

    async def read(self, name: str) -> Record:
        subject = f"{self._client.settings.api_prefix}DIRECT.GET.{SESSIONS}.{self.prefix}{name}"
        (message,) = await self._client.retry(subject, b"", is_final=_is_current)
        return Record(name, 0, b"") if _is_missing(message) else self._record(message)

    async def read_all(self, pattern: str, *, after: int = 0) -> AsyncGenerator[Record, None]:
        """Yield the records that match a pattern and were written after a sequence, oldest first."""
        subject = f"{self._client.settings.api_prefix}DIRECT.GET.{SESSIONS}"
        while True:
            request = {
                "seq": after + 1,
                "next_by_subj": self.prefix + pattern,
                "batch": PAGE_RECORDS,
                "max_bytes": 1 << 20,
            }
            page = await self._client.retry(subject, msgspec.json.encode(request), is_final=_is_whole, is_batch=True)
            for message in page[:-1]:
                record = self._record(message)
                after = record.seq
                yield record
            if _is_missing(page[-1]) or header(page[-1], b"Nats-Num-Pending") in (b"", b"0"):
                return

    async def replace(self, name: str, payload: bytes, *, seq: int) -> int:
        """Replace the record that has `seq`, and return the new sequence. Raise ConflictError if it has changed."""
        try:
            return await self._write(name, payload, b"Nats-Expected-Last-Subject-Sequence:%d\r\n" % seq)
        except ConflictError:
            # An attempt whose PubAck was lost may have succeeded.
            if (found := await self.read(name)).payload == payload and found.seq > seq:
                return found.seq
            raise

    async def write(self, name: str, payload: bytes, *, fence: Fence) -> None:
        """Raise ConflictError if the session's state has changed since `fence`."""
        await self._write(name, payload, self._fence_lines(fence))

    async def write_transient(self, name: str, payload: bytes) -> None:
        """Write a record that removes itself."""
        await self._write(name, payload, TRANSIENT_TTL if payload else b"")

    def fence_headers(self, fence: Fence) -> bytes:
        """Return the header block with which the engine writes a session's in-flight record."""
        return b"NATS/1.0\r\n" + self._fence_lines(fence) + b"\r\n"

    def check_size(self, payload: bytes) -> None:
        """Raise RejectedError for a record that could not cross a route or leafnode connection."""
        if len(payload) + HEADER_BYTES > (limit := self._client.settings.max_payload_bytes):
            raise RejectedError(f"the session record would exceed max_payload ({limit} bytes)")

    def _fence_lines(self, fence: Fence) -> bytes:
        name = "Nats-Expected-Last-Subject-Sequence"
        return f"{name}:{fence.seq}\r\n{name}-Subject:{self.prefix}{STATE}{fence.key}\r\n".encode()

    async def _write(self, name: str, payload: bytes, lines: bytes) -> int:
        self.check_size(payload)
        headers = b"NATS/1.0\r\n" + lines + (b"" if payload else TRANSIENT_TTL) + b"\r\n"
        try:
            return (await self._client.call(self.prefix + name, payload, _PubAck, headers=headers)).seq
        except RejectedError as error:
            if error.err_code in _CONFLICTS:
                raise ConflictError from None
            raise

    def _record(self, message: Delivery) -> Record:
        if not (seq := header(message, b"Nats-Sequence")).isdigit():
            raise StoreError(f"cannot read stream {SESSIONS}: a response has no sequence")
        name = header(message, b"Nats-Subject").decode(errors="replace").removeprefix(self.prefix)
        return Record(name, int(seq), message.payload)


def _is_missing(message: Delivery) -> bool:
    if status(message) not in (b"", b"204", b"404"):
        raise StoreError(f"cannot read stream {SESSIONS}: status {status(message).decode(errors='replace')}")
    return status(message) == b"404"


def _is_current(messages: list[Delivery]) -> bool:
    """A replica without a leader may have missed writes."""
    return not header(messages[-1], b"Natsfleet-Stale") and status(messages[-1]) != b"500"


def _is_whole(page: list[Delivery]) -> bool:
    """Each message of a batch names the one before it, so a lost message shows."""
    previous = [b"0", *(header(message, b"Nats-Sequence") for message in page[:-1])]
    return _is_current(page) and previous == [header(message, b"Nats-Last-Sequence") or b"0" for message in page]
