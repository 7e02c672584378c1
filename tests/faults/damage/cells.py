"""The cells of the damage matrix, and how they share runs."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tests.faults.damage.files import KINDS, Damage, FileKind, Scope


class Role(Enum):
    """What the damaged node is to the stream of a cell."""

    LEADER = "leader"
    FOLLOWER = "follower"
    UNREPLICATED = "unreplicated"
    """A member of a cluster that has the stream's only copy."""
    STANDALONE = "standalone"

    @property
    def has_other_copies(self) -> bool:
        return self in (Role.LEADER, Role.FOLLOWER)


class Moment(Enum):
    """The state of the node when its file is damaged."""

    STOPPED = "stopped"
    KILLED = "killed"
    RUNNING = "running"


@dataclass(frozen=True, kw_only=True)
class Setting:
    """The deployment of a run."""

    is_clustered: bool
    moment: Moment
    is_encrypted: bool


@dataclass(frozen=True, kw_only=True)
class StreamPlan:
    """A stream that a run creates."""

    name: str
    role: Role
    is_compressed: bool = False


@dataclass(frozen=True, kw_only=True)
class Cell:
    """One kind of damage to one kind of file."""

    kind: FileKind
    damage: Damage
    role: Role
    moment: Moment
    is_encrypted: bool

    @property
    def name(self) -> str:
        return f"{self.kind.name}-{self.damage.value}-{self.role.value}-{self._circumstances}"

    @property
    def _circumstances(self) -> str:
        return f"{self.moment.value}-{'encrypted' if self.is_encrypted else 'plain'}"

    @property
    def setting(self) -> Setting:
        is_clustered = self.role is not Role.STANDALONE
        return Setting(is_clustered=is_clustered, moment=self.moment, is_encrypted=self.is_encrypted)

    @property
    def run(self) -> str:
        """Cells with the same value share their servers.

        Each file of a stream is damaged in a stream of its own. A file of the node affects one stream per role.
        A run has fewer than 64 streams, because a node that stops writes files for no more than that.
        """
        files = {
            Scope.STREAM: f"streams-{self.role.value}",
            Scope.NODE: f"{self.kind.name}-{self.damage.value}",
            Scope.NOTHING: self.damage.value,
        }
        return f"{files[self.kind.scope]}-{'cluster' if self.setting.is_clustered else 'single'}-{self._circumstances}"

    @property
    def stream(self) -> StreamPlan:
        """The stream whose fate decides this cell."""
        prefix = f"{self.kind.name}_{self.damage.value}_" if self.kind.scope is Scope.STREAM else ""
        name = f"{prefix}{self.role.value}".upper()
        return StreamPlan(name=name, role=self.role, is_compressed=self.kind.needs_compression)

    @property
    def is_possible(self) -> bool:
        return self.damage in self.kind.damages and (self.is_encrypted or not self.kind.needs_encryption)

    @property
    def repeats_another(self) -> bool:
        """Whether another cell does the same. Only the WAL and the files of streams show how a node stopped."""
        if self.kind.scope is Scope.STREAM:
            return self.role is Role.UNREPLICATED
        if self.kind.name == "whole_store":
            return self.moment is not Moment.KILLED  # The copy does not depend on what came after it.
        return self.moment is Moment.KILLED and not self.kind.pattern.startswith("log")


def _all_cells() -> list[Cell]:
    cells = (
        Cell(kind=kind, damage=damage, role=role, moment=moment, is_encrypted=is_encrypted)
        for kind, damage, role, moment, is_encrypted in itertools.product(KINDS, Damage, Role, Moment, (False, True))
    )
    distinct = (cell for cell in cells if cell.is_possible and not cell.repeats_another)
    return sorted(distinct, key=lambda cell: (cell.is_encrypted, cell.moment.value, cell.run))


CELLS: Final = _all_cells()
"""The cells of a run are adjacent, so that one pytest worker gets them."""
