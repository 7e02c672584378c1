"""The runs and chunks of a backup, on top of its storage. Every method blocks."""

from __future__ import annotations

import re
import secrets
from typing import Final

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.engine.native import summarize_entries
from natsfleet.shared.object_storage.storage import Storage
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError, decode_json
from natsfleet.tools.backup.codec import HEADER, DamageError, create_header, open_header
from natsfleet.tools.backup.manifest import CHUNK_NAME, Chunk, Run
from natsfleet.tools.command import progress

CHECKPOINT: Final = "checkpoint"
_RUN_NAME: Final = re.compile(r"runs/([0-9]{8})")
_DATA_NAME: Final = re.compile(rf"{CHUNK_NAME}(\.new)?")
"""Also matches the temporary file of a write that was killed."""


def _run_name(number: int) -> str:
    return f"runs/{number:08}"


def initialize(storage: Storage, passphrase: str) -> None:
    """Start a backup unless the storage has one. The caller holds the lock."""
    if storage.get(HEADER) is not None:
        return
    if storage.list("runs") or storage.list("data"):
        raise CommandError(f"{storage} has files in runs/ or data/, but no {HEADER}; choose an empty location")
    storage.put(HEADER, create_header(passphrase))
    progress(f"Starting a new backup in {storage}, {'encrypted' if passphrase else 'not encrypted'}")


class Repository:
    """An existing backup. A read raises DamageError if its object is missing or corrupt."""

    def __init__(self, storage: Storage, passphrase: str) -> None:
        if (header := storage.get(HEADER)) is None:
            raise CommandError(f"there is no backup in {storage}: it has no {HEADER}")
        self._codec = open_header(header, passphrase)
        self._storage = storage
        self._written: list[int] = []
        """Threads append to it."""

    @property
    def written_bytes(self) -> int:
        return sum(self._written)

    def _read(self, name: str) -> bytes:
        if (stored := self._storage.get(name)) is None:
            raise DamageError(f"{name} is missing")
        return self._codec.decode(name, stored)

    def _write(self, name: str, plain: bytes) -> int:
        self._storage.put(name, stored := self._codec.encode(name, plain))
        self._written.append(len(stored))
        return len(stored)

    # Runs.

    def list_runs(self) -> list[int]:
        """Return the numbers of the finished runs, oldest first."""
        return sorted(int(found[1]) for name in self._storage.list("runs") if (found := _RUN_NAME.fullmatch(name)))

    def read_run(self, number: int) -> Run:
        name = _run_name(number)
        return _decode_run(name, self._read(name))

    def read_checkpoint(self, *, after: int) -> Run | None:
        """Return how far a run later than the run `after` got. It only saves work, so damage is not an error."""
        if (stored := self._storage.get(CHECKPOINT)) is None:
            return None
        try:
            checkpoint = _decode_run(CHECKPOINT, self._codec.decode(CHECKPOINT, stored))
        except DamageError as error:
            progress(f"warning: {error}; the interrupted run cannot be resumed")
            return None
        return checkpoint if checkpoint.number > after else None

    def write_checkpoint(self, run: Run) -> int:
        """Record a run's progress, and return the size of that record."""
        return self._write(CHECKPOINT, msgspec.json.encode(run))

    def commit(self, run: Run) -> None:
        """Add a finished run. Raise CommandError unless it can be read back and all its chunks are there."""
        sizes, manifest = self.list_chunks(), msgspec.json.encode(run)
        if lost := [chunk.name for chunk in run.iter_chunks() if sizes.get(chunk.name) != chunk.stored_bytes]:
            raise DamageError(f"{lost[0]} has vanished or changed during the run; run the backup again")
        _decode_run(_run_name(run.number), manifest)
        self._write(_run_name(run.number), manifest)
        self._storage.delete(CHECKPOINT)

    def delete_run(self, number: int) -> None:
        self._storage.delete(_run_name(number))

    # Chunks.

    def list_chunks(self) -> dict[str, int]:
        """Return the stored size of every chunk, whether or not a run has it."""
        return {name: each.size for name, each in self._storage.list("data").items() if _DATA_NAME.fullmatch(name)}

    def write_chunk(self, entries: bytes, *, first: int) -> Chunk:
        """Store messages whose sequences are `first` or higher."""
        token, summary = secrets.token_hex(16), summarize_entries(entries, after=first - 1)
        name = f"data/{token[:2]}/{token[2:]}"
        return Chunk(
            name=name,
            first=first,
            last=summary.last_seq,
            messages=summary.messages,
            plain_bytes=len(entries),
            stored_bytes=self._write(name, entries),
        )

    def read_chunk(self, chunk: Chunk) -> bytes:
        return self._read(chunk.name)

    def delete_chunk(self, name: str) -> None:
        self._storage.delete(name)


def _decode_run(name: str, manifest: bytes) -> Run:
    try:
        return decode_json(manifest, Run, bytes_max=BULK_BYTES_MAX)
    except InvalidJsonError as error:
        raise DamageError(f"{name} is not the manifest of a run: {error}") from None
