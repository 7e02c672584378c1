"""The state file of a rolling upgrade."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NotRequired, TypedDict

from services.shared.client.errors import CommandError
from services.shared.files.atomic_write import write_atomically


class Keeper(TypedDict):
    """An idle process that holds a stopped node's environment. `started` tells it from a later one with its PID."""

    pid: int
    started: str


class Launch(TypedDict):
    """How a plain process was started. `arguments` follow the executable.

    `environment` may hold secrets, so it is never saved. A later run reads it from the `keeper`.
    """

    build: str
    arguments: list[str]
    environment: dict[str, str]
    directory: str
    log: str
    keeper: NotRequired[Keeper]


class Journal:
    """Upgrade progress, keyed by node handle."""

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self.previous: dict[str, str] = {}
        """The builds to roll back to."""
        self.replacing = ""
        """The node that was stopped and has not caught up yet."""
        self.is_finished = True
        self.resolved: dict[str, str] = {}
        """What `--to` named when the upgrade began. That may be the tag that the upgrade moves."""
        self.launches: dict[str, Launch] = {}
        if path.exists():
            try:
                saved = json.loads(path.read_bytes())
                self.previous, self.replacing = saved["previous"], saved["replacing"]
                self.is_finished, self.launches = saved["is_finished"], saved["launches"]
                self.resolved = saved.get("resolved", {})
            except (ValueError, KeyError, TypeError) as error:
                raise CommandError(f"{path} is not the state file of a rolling upgrade: {error}") from None

    def save(self) -> None:
        """Replace the state file atomically."""
        launches = {handle: {**launch, "environment": {}} for handle, launch in self.launches.items()}
        saved = {
            "previous": self.previous,
            "replacing": self.replacing,
            "is_finished": self.is_finished,
            "resolved": {} if self.is_finished else self.resolved,
            "launches": {} if self.is_finished else launches,
        }
        write_atomically(str(self._path), json.dumps(saved, indent=2).encode())
