"""The state file of a migration. Each change to the source is recorded before it is made."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.net.jetstream import StreamState
from natsfleet.shared.wire.go_json.fields import JsonObject


class StreamRecord(msgspec.Struct):
    """A source stream as it was before the cut-over."""

    created: str
    config: JsonObject
    consumers: dict[str, JsonObject] = {}
    at_cutover: StreamState = StreamState()


class Journal(msgspec.Struct):
    """The progress of a migration.

    From `activating` on, the target may have accepted writes, so it cannot be aborted.
    """

    source: str
    target: str
    phase: Literal["copying", "frozen", "activating", "active"] = "copying"
    streams: dict[str, StreamRecord] = {}

    def save(self, path: Path) -> None:
        """Replace the state file atomically."""
        write_atomically(str(path.absolute()), msgspec.json.format(msgspec.json.encode(self)))


def load_journal(path: Path, *, source: str, target: str) -> Journal:
    """Load the state file, or return a new journal if it does not exist."""
    try:
        journal = msgspec.json.decode(path.read_bytes(), type=Journal)
    except FileNotFoundError:
        return Journal(source, target)
    except msgspec.DecodeError as error:
        raise CommandError(f"{path} is not the state file of a migration: {error}") from None
    if (journal.source, journal.target) != (source, target):
        raise CommandError(
            f"{path} belongs to a migration from {journal.source} to {journal.target}; use another --state"
        )
    return journal
