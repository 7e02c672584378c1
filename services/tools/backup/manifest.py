"""The description of a run. The names of the fields are part of the stored format (`docs/formats.md#backups`)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final, NamedTuple

import msgspec

from natsfleet.shared.backup.consumers import SavedConsumer
from natsfleet.shared.engine.native import SequenceSet
from natsfleet.shared.engine.queries import LetterBackup
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.quote import quote_unprintable

CHUNK_NAME: Final = r"data/[0-9a-f]{2}/[0-9a-f]{30}"
RECORD_EXTRA_BYTES: Final = 21
"""A stored message is at most so much larger than its entry in a chunk."""


class StreamKey(NamedTuple):
    account: str
    stream: str

    def __str__(self) -> str:
        return " > ".join(map(quote_unprintable, self))


class Chunk(msgspec.Struct, frozen=True, kw_only=True):
    """An object with `messages` archive entries from sequence `first` to `last`. Some may have been deleted since."""

    name: Annotated[str, msgspec.Meta(pattern=rf"\A{CHUNK_NAME}\Z")]
    first: int
    last: int
    messages: int
    plain_bytes: int
    stored_bytes: int


class StreamBackup(msgspec.Struct, frozen=True, kw_only=True):
    """A stream as it was at the time `taken`. Of the messages in `chunks`, it holds those in `sequences`."""

    account: str
    name: str
    config: JsonObject
    created: str
    taken: str = ""
    first_seq: int = 0
    """Only tells whether a stream that never had a message reports 1, as after a purge."""
    last_seq: int = 0
    last_time: str = ""
    """The timestamp of `last_seq`, or empty if it is not known."""
    reserved_seq: int = 0
    """A restored stream continues after this sequence, which its mirrors or sourcing streams may have seen."""
    messages: int = 0
    stream_bytes: int | None = None
    """At least the size of these messages in the stream. Release 1.0.0 did not record it."""
    sequences: bytes = b""
    chunks: list[Chunk] = []
    consumers: dict[str, SavedConsumer] = {}
    sources: dict[int, int] = {}
    """The last origin sequence of each source, by its index."""
    dead_letters: list[LetterBackup] = []
    history: bytes = b""
    """Tells the stream's mirrors and sources how much of what they have copied a restored stream has."""
    supplements: list[bytes] = []
    """The IDs of removed messages and the due times of schedules, as the server has encoded them."""
    reached_end: bool = True
    """Releases up to 1.2.0 wrote false if publishers were faster than the backup. It may then lack overwritten keys."""

    @property
    def key(self) -> StreamKey:
        return StreamKey(self.account, self.name)

    def decode_sequences(self) -> SequenceSet:
        held = SequenceSet()
        held.add_encoded(self.sequences)
        return held

    def estimate_stored_bytes(self) -> int:
        if self.stream_bytes is not None:
            return self.stream_bytes
        held = self.decode_sequences()
        used = (each.plain_bytes * held.count(each.first, each.last) // each.messages for each in self.chunks)
        return sum(used) + RECORD_EXTRA_BYTES * self.messages


class Scope(msgspec.Struct, frozen=True):
    """The accounts and streams that the runs of a backup cover. An empty list stands for all."""

    accounts: list[str]
    streams: list[str]

    def __str__(self) -> str:
        streams, accounts = (", ".join(map(quote_unprintable, names)) for names in (self.streams, self.accounts))
        return f"{streams or 'all streams'} of {f'account {accounts}' if accounts else 'all accounts'}"

    def has_account(self, account: str) -> bool:
        return not self.accounts or account in self.accounts

    def has(self, key: StreamKey) -> bool:
        return self.has_account(key.account) and (not self.streams or key.stream in self.streams)


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """All that a restore needs, without any other run. `finished` is empty in a checkpoint."""

    number: int
    scope: Scope
    started: str
    finished: str = ""
    is_full: bool = False
    streams: list[StreamBackup] = []
    jwts: dict[str, str] = {}
    failures: list[str] = []
    """What could not be read. Such a stream is included as the previous run had it."""

    def iter_chunks(self) -> Iterator[Chunk]:
        return (chunk for stream in self.streams for chunk in stream.chunks)


def format_size(size: float) -> str:
    for unit, shift in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size >= 1 << shift:
            return f"{size / (1 << shift):.1f} {unit}"
    return f"{size:.0f} B"
