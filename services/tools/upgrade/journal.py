"""The state file of a rolling upgrade."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TypedDict

from services.shared.files.atomic_write import write_atomically
from services.tools.command import CommandError


class Launch(TypedDict):
    """How a plain process was started. `arguments` follow the executable."""

    build: str
    arguments: list[str]
    environment: dict[str, str]
    directory: str
    log: str


class Journal:
    """Upgrade progress, keyed by node handle. Only the owner can read the file, since environments may hold secrets."""

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self.previous: dict[str, str] = {}
        """The builds to roll back to."""
        self.replacing = ""
        """The node that was stopped and has not caught up yet."""
        self.is_finished = True
        self.launches: dict[str, Launch] = {}
        if path.exists():
            try:
                saved = json.loads(path.read_bytes())
                self.previous, self.replacing = saved["previous"], saved["replacing"]
                self.is_finished, self.launches = saved["is_finished"], saved["launches"]
            except (ValueError, KeyError, TypeError) as error:
                raise CommandError(f"{path} is not the state file of a rolling upgrade: {error}") from None

    def save(self) -> None:
        """Replace the state file atomically."""
        saved = {
            "previous": self.previous,
            "replacing": self.replacing,
            "is_finished": self.is_finished,
            "launches": {} if self.is_finished else self.launches,
        }
        write_atomically(str(self._path), json.dumps(saved, indent=2).encode())
