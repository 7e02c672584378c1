"""Reads a backup file in bounded memory: the archive of nats-server 2.15 and natsfleet, or the tar file of 2.10 to 2.14.

Everything here raises ValueError for a file that is corrupt or truncated.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import IO, TYPE_CHECKING, Final, NamedTuple

import msgspec

from natsfleet.shared.backup.archive import CONSUMERS, END, MAGIC, STATE, read_entry
from natsfleet.shared.backup.consumers import SavedConsumer, decode_saved_consumer, decode_state_file
from natsfleet.shared.engine.archives import Summary
from natsfleet.shared.engine.native import FileStoreReader, S2Error, S2Session, summarize_entries
from natsfleet.shared.engine.queries import LetterBackup
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import Sequence
from natsfleet.shared.wire.untrusted_json import decode_json

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

BATCH_BYTES: Final = 768 << 10
JOINED_BATCH_BYTES: Final = 4 * BATCH_BYTES
"""The engine writes a batch of this size once, as a payload file, if its messages are large."""
_LARGE_MESSAGE_BYTES: Final = 1 << 10
ENTRY_BYTES_MAX: Final = 80 << 20
"""Larger than the highest allowed `max_payload`."""
TAR_MEMBER_BYTES_MAX: Final = 512 << 20


class StreamBounds(msgspec.Struct, frozen=True):
    """The part of a stream's state that a restore needs."""

    first_seq: Sequence = 0
    last_seq: Sequence = 0


class _SavedState(StreamBounds, frozen=True):
    dead_letters: list[LetterBackup] = []
    history: bytes = b""
    supplements: list[bytes] = []


class Batch(NamedTuple):
    """Complete messages, in archive encoding."""

    entries: bytes
    summary: Summary


class Backup(NamedTuple):
    """An open backup. `data` lazily reads the rest of the file; pass it to `split_batches`."""

    bounds: StreamBounds
    consumers: dict[str, SavedConsumer]
    data: Iterator[bytes]
    dead_letters: list[LetterBackup]
    supplements: list[bytes]
    history: bytes = b""


class _TarMember(NamedTuple):
    path: list[str]
    content: bytes


class _Decompressor(io.RawIOBase):
    def __init__(self, file: IO[bytes]) -> None:
        file.seek(0)
        self._file = file
        self._session = S2Session("s2_fast")
        self._plain = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        while not (count := self._plain.readinto(buffer)):
            data = b""
            if not self._session.has_more and not (data := self._file.read(BATCH_BYTES)):
                break
            try:
                self._plain = io.BytesIO(self._session.receive(data))
            except S2Error as error:
                raise ValueError(f"s2: {error}") from None
        return count


def open_backup(file: IO[bytes], bounds: StreamBounds, *, may_split: bool = False) -> Backup:
    """Open a backup in either format. `bounds` comes from the stream state saved with it.

    With `may_split`, a consumer with many pending messages becomes a `SplitConsumer`.
    """
    plain = io.BufferedReader(_Decompressor(file))
    if plain.read(len(MAGIC)) != MAGIC:
        return _open_tar(file, bounds, may_split=may_split)
    chunks, buffer, consumers = iter(partial(plain.read, BATCH_BYTES), b""), bytearray(), dict[str, SavedConsumer]()
    state = _SavedState()
    for chunk in chunks:
        buffer += chunk
        while (entry := read_entry(buffer, allows_partial=True)) is not None:
            if entry.seq or not entry.name:
                data = chain([bytes(buffer)], chunks)
                return Backup(bounds, consumers, data, state.dead_letters, state.supplements, state.history)
            _check_entry_size(entry.size)
            payload = _complete_payload(entry.payload, plain, missing_bytes=entry.size - len(buffer))
            if entry.name == STATE:
                state = decode_json(payload, _SavedState, bytes_max=ENTRY_BYTES_MAX)
                bounds = StreamBounds(state.first_seq, state.last_seq)
            elif entry.name.startswith(CONSUMERS):
                consumers[entry.name.removeprefix(CONSUMERS)] = decode_saved_consumer(payload, may_split=may_split)
            else:
                raise ValueError(f"the archive has an unknown entry {entry.name[:100]!r}")
            del buffer[: entry.size]
        _check_entry_size(len(buffer))
    raise ValueError("unexpected EOF")


def _complete_payload(start: bytes, plain: IO[bytes], *, missing_bytes: int) -> bytes:
    """Read the rest of a payload. Unlike the copy of a buffer, `bytes.join` lets other threads run."""
    parts = [start]
    while missing_bytes > 0:
        if not (part := plain.read(min(missing_bytes, BATCH_BYTES))):
            raise ValueError("unexpected EOF")
        parts.append(part)
        missing_bytes -= len(part)
    return b"".join(parts)


def rewrite_messages(source: IO[bytes], target: IO[bytes], rewrite: Callable[[bytes], bytes]) -> None:
    """Copy an archive, and pass each batch of its messages through `rewrite`."""
    plain, session, buffer = io.BufferedReader(_Decompressor(source)), S2Session("s2_fast"), bytearray()
    target.write(session.compress(plain.read(len(MAGIC))))
    chunks = iter(partial(plain.read, BATCH_BYTES), b"")
    while (entry := read_entry(buffer)) is None or (entry.name and not entry.seq):
        if entry is not None:
            target.write(session.compress(bytes(buffer[: entry.size])))
            del buffer[: entry.size]
        elif chunk := next(chunks, b""):
            buffer += chunk
        else:
            raise ValueError("unexpected EOF")
    for batch in split_batches(chain([bytes(buffer)], chunks)):
        target.write(session.compress(rewrite(batch.entries)))
    target.write(session.compress(END))


def split_batches(data: Iterable[bytes], *, after: int = 0, joins_large: bool = False) -> Iterator[Batch]:
    """Split entries into batches of about `BATCH_BYTES`, skipping sequences up to `after`.

    With `joins_large`, a batch of large messages has about `JOINED_BATCH_BYTES`.
    """
    buffer = b""
    for piece, is_last in _split_pieces(data):
        buffer += piece
        summary = summarize_entries(buffer, after=after)
        is_large = summary.end - summary.start >= summary.messages * _LARGE_MESSAGE_BYTES
        if joins_large and is_large and not is_last and len(buffer) < JOINED_BATCH_BYTES:
            continue
        if summary.messages:
            yield Batch(buffer[summary.start : summary.end], summary)
        buffer, after = buffer[summary.end :], summary.last_seq
        _check_entry_size(len(buffer))
    if not buffer.startswith(END):
        raise ValueError("unexpected EOF")


def _split_pieces(data: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    """Yield pieces of at most `BATCH_BYTES`, each with whether it is the last one."""
    for chunk in data:
        for offset in range(0, len(chunk), BATCH_BYTES):
            yield chunk[offset : offset + BATCH_BYTES], False
    yield b"", True


def _check_entry_size(size: int) -> None:
    if size > ENTRY_BYTES_MAX:
        raise ValueError(f"the archive has an entry above {ENTRY_BYTES_MAX >> 20} MiB")


def _open_tar(file: IO[bytes], bounds: StreamBounds, *, may_split: bool) -> Backup:
    store, configs, states = FileStoreReader(bounds.first_seq), {}, {}
    for path, content in _tar_members(file):
        match path:
            case ["errors.txt"]:
                raise ValueError(
                    f"the server failed while writing the backup: {content[:200].decode(errors='replace')}"
                )
            case ["msgs", "index.db"]:
                store.read_index(content)
            case ["msgs", name] if name.endswith(".blk"):
                store.scan(content)
            case ["obs", name, "meta.inf"]:
                configs[name] = decode_json(content, JsonObject)
            case ["obs", name, "o.dat"]:
                states[name] = decode_state_file(content)
    if configs.keys() != states.keys():
        raise ValueError(f"the backup lacks files of consumer {min(configs.keys() ^ states.keys())!r}")
    blocks = (store.convert(content) for path, content in _tar_members(file) if path[-1].endswith(".blk"))
    consumers = {name: SavedConsumer(config, states[name]) for name, config in configs.items()}
    if may_split:
        consumers = {
            name: decode_saved_consumer(msgspec.json.encode(saved), may_split=True) for name, saved in consumers.items()
        }
    bounds = StreamBounds(bounds.first_seq, max(bounds.last_seq, store.last_seq()))
    return Backup(bounds, consumers, chain(blocks, [END]), dead_letters=[], supplements=[])


def _tar_members(file: IO[bytes]) -> Iterator[_TarMember]:
    import tarfile  # Imported lazily: it takes 0.4 MiB, and only older backups need it.

    try:
        with tarfile.open(fileobj=io.BufferedReader(_Decompressor(file)), mode="r|") as tar:
            for member in tar:
                if member.size > TAR_MEMBER_BYTES_MAX:
                    raise ValueError(f"{member.name!r} in the archive is above {TAR_MEMBER_BYTES_MAX >> 20} MiB")
                if member.isfile() and (content := tar.extractfile(member)) is not None:
                    yield _TarMember(member.name.replace("\\", "/").split("/"), content.read())
            # tarfile does not detect truncation between members. A complete archive ends with two zero blocks.
            if tar.fileobj.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
                raise ValueError("unexpected EOF")
    except tarfile.TarError as error:
        raise ValueError(f"the file is truncated or not a stream backup ({error})") from None
