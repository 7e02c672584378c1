"""The state file of a rolling upgrade."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final, NotRequired, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.files.atomic_write import write_atomically

_OPTIONAL_FIELDS: Final = (
    *("targets", "restarts", "files", "definitions", "is_final"),
    *("secret", "secret_step", "secret_directories"),
)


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


class KeptFile(TypedDict):
    """A configuration file that the last change has replaced or, if it `is_new`, added."""

    host: str
    path: str
    is_new: bool


class KeptDefinitions(TypedDict):
    """Where the compose definitions before the last change are."""

    volume: str
    digest: str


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
        self.targets: dict[str, str] = {}
        """The builds that the last change was heading for."""
        self.restarts: list[str] = []
        """The nodes that have yet to restart, although nothing about them may differ."""
        self.files: list[KeptFile] = []
        self.definitions: KeptDefinitions | None = None
        self.is_final = False
        """Whether a node's store rules out a rollback."""
        self.secret = self.secret_step = ""
        """The secret that the last change was about, if any, and how far that has come."""
        self.secret_directories: dict[str, str] = {}
        if path.exists():
            try:
                saved = json.loads(path.read_bytes())
                self.previous, self.replacing = saved["previous"], saved["replacing"]
                self.is_finished, self.launches = saved["is_finished"], saved["launches"]
                for name in ("resolved", *_OPTIONAL_FIELDS):
                    setattr(self, name, saved.get(name, getattr(self, name)))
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
        } | {name: getattr(self, name) for name in _OPTIONAL_FIELDS}
        write_atomically(str(self._path), json.dumps(saved, indent=2).encode())
