"""Reads a stream that keeps one record for each subject."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final, NamedTuple

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, StoreError, header, status
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.wire.jetstream_errors import ErrorCode

PAGE_RECORDS: Final = 256
CONFLICTS: Final = (ErrorCode.WRONG_LAST_SEQUENCE, ErrorCode.WRONG_LAST_SEQUENCE_IN_BATCH)
"""The errors of a compare-and-set whose record has changed."""


class Record(NamedTuple):
    """A stored record. The sequence of a missing one is 0."""

    name: str
    seq: int
    payload: bytes


class RecordReader:
    """A record's name is its subject after `prefix`. Methods raise StoreError."""

    def __init__(self, client: JetStreamClient, *, stream: str, prefix: str) -> None:
        self.prefix = prefix
        self._client = client
        self._stream = stream

    async def read(self, name: str) -> Record:
        subject = f"{self._client.prefix}DIRECT.GET.{self._stream}.{self.prefix}{name}"
        (message,) = await self._client.retry(subject, b"", is_final=is_current)
        return Record(name, 0, b"") if self._is_missing(message) else self._record(message)

    async def read_all(self, pattern: str, *, after: int = 0) -> AsyncGenerator[Record, None]:
        """Yield the records that match a pattern and were written after a sequence, oldest first."""
        subject = f"{self._client.prefix}DIRECT.GET.{self._stream}"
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
            if self._is_missing(page[-1]) or header(page[-1], b"Nats-Num-Pending") in (b"", b"0"):
                return

    def _record(self, message: Delivery) -> Record:
        if not (seq := header(message, b"Nats-Sequence")).isdigit():
            raise StoreError(f"cannot read stream {self._stream}: a response has no sequence")
        name = header(message, b"Nats-Subject").decode(errors="replace").removeprefix(self.prefix)
        return Record(name, int(seq), message.payload)

    def _is_missing(self, message: Delivery) -> bool:
        if status(message) not in (b"", b"204", b"404"):
            raise StoreError(f"cannot read stream {self._stream}: status {status(message).decode(errors='replace')}")
        return status(message) == b"404"


def is_current(messages: list[Delivery]) -> bool:
    """A replica without a leader may have missed writes."""
    return not header(messages[-1], b"Natsfleet-Stale") and status(messages[-1]) != b"500"


def _is_whole(page: list[Delivery]) -> bool:
    """Each message of a batch names the one before it, so a lost message shows."""
    previous = [b"0", *(header(message, b"Nats-Sequence") for message in page[:-1])]
    return is_current(page) and previous == [header(message, b"Nats-Last-Sequence") or b"0" for message in page]
