"""The state file of a migration. Each change to the source is recorded before it is made."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from services.jetstream_node.configs import Config
from services.shared.runtime.durable_file import replace_durably
from services.tools.command import CommandError
from services.tools.migrate.api import StreamState


class StreamRecord(msgspec.Struct):
    """A source stream as it was before the cut-over."""

    created: str
    config: Config
    consumers: dict[str, Config] = {}
    at_cutover: StreamState = StreamState()


class Journal(msgspec.Struct):
    """From `activating` on, the target may have taken writes, and there is no way back."""

    source: str
    target: str
    phase: Literal["copying", "frozen", "activating", "active"] = "copying"
    streams: dict[str, StreamRecord] = {}

    def save(self, path: Path) -> None:
        """Replaces the file atomically."""
        replace_durably(str(path.absolute()), msgspec.json.format(msgspec.json.encode(self)))


def load_journal(path: Path, *, source: str, target: str) -> Journal:
    """A new one if there is no file."""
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
