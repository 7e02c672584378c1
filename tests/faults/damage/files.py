"""The kinds of files in a store, and the ways to damage one."""

from __future__ import annotations

import random
import re
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final

from tests.faults.campaign.corruption import flip_bit, truncate, written_length


@dataclass(frozen=True)
class History:
    """A store's `jetstream` directory and earlier copies of it, oldest first."""

    store: Path
    copies: Sequence[Path]

    def older_version(self, path: Path) -> Path | None:
        """Return the latest copy of a file that differs from it."""
        versions = (copy / path.relative_to(self.store) for copy in reversed(self.copies))
        return next((old for old in versions if old.is_file() and old.read_bytes() != path.read_bytes()), None)


Choice = Callable[[list[Path], History], Path]
"""Picks one of the files that match a pattern. They are sorted by number."""


def first(paths: list[Path], _: History) -> Path:
    return paths[0]


def last(paths: list[Path], _: History) -> Path:
    return paths[-1]


def last_written(paths: list[Path], _: History) -> Path:
    return max(paths, key=lambda path: path.stat().st_mtime_ns)


def first_written(paths: list[Path], _: History) -> Path:
    return min(paths, key=lambda path: path.stat().st_mtime_ns)


def current_segment(paths: list[Path], history: History) -> Path:
    """The segment that has changed since the last copy. A later one may be allocated already."""
    copy = history.copies[-1] / "log"
    changed = [path for path in paths if history.older_version(path) == copy / path.name]
    return (changed or paths)[-1]


def previous_segment(paths: list[Path], history: History) -> Path:
    """After a clean stop, the one before the current segment may be left only as a spare, or not at all."""
    current = current_segment(paths, history)
    return [current, *current.parent.glob("*.spare"), *paths[: paths.index(current)]][-1]


DIRECTORY: Final = "."


class Scope(Enum):
    """What depends on a file."""

    STREAM = "stream"
    NODE = "node"
    NOTHING = "nothing"


class Damage(Enum):
    """What happens to a file. Except for `DELETED` it keeps its inode, so that a running node is affected too."""

    DELETED = "deleted"
    EMPTIED = "emptied"
    TRUNCATED = "truncated"
    FLIPPED = "flipped"
    OUTDATED = "outdated"

    def apply(self, path: Path, history: History, rng: random.Random) -> None:
        match self:
            case Damage.DELETED if path.is_dir():
                shutil.rmtree(path, onerror=_ignore_missing)
            case Damage.EMPTIED if path.is_dir():
                for file in path.iterdir():
                    file.unlink(missing_ok=True)
            case Damage.OUTDATED if path.is_dir():
                _roll_back(path, history.copies[-1] / path.relative_to(history.store))
            case Damage.DELETED:
                path.unlink()
            case Damage.EMPTIED:
                path.write_bytes(b"")
            case Damage.TRUNCATED if written_length(path):
                truncate(path, rng)
            case Damage.TRUNCATED:
                path.write_bytes(bytes(path.stat().st_size // 2))
            case Damage.FLIPPED if written_length(path):
                flip_bit(path, rng)
            case Damage.FLIPPED:
                path.write_bytes(b"\1".ljust(path.stat().st_size, b"\0"))
            case Damage.OUTDATED:
                path.write_bytes((history.older_version(path) or _predecessor(path)).read_bytes())


def _ignore_missing(function, path, exc_info):
    """A running node may delete one of its files first."""
    if not isinstance(exc_info[1], FileNotFoundError):
        raise exc_info[1]


def _roll_back(directory: Path, copy: Path) -> None:
    """Give a directory its earlier content. Like a volume snapshot, this keeps the creation times of files."""
    for path in list(directory.rglob("*")):
        if path.is_file() and not (copy / path.relative_to(directory)).exists():
            path.unlink(missing_ok=True)
    shutil.copytree(copy, directory, dirs_exist_ok=True)


def _predecessor(path: Path) -> Path:
    """For a file that has had only one content, return another of its kind. Failing that, return the file itself."""
    others = [other for other in path.parent.glob(re.sub(r"\d+", "*", path.name)) if other != path]
    return min(others, key=lambda other: (len(other.name), other.name), default=path)


@dataclass(frozen=True)
class FileKind:
    """A kind of file. `pattern` is a glob in the directory of a stream or in `jetstream`, depending on `scope`."""

    name: str
    scope: Scope
    pattern: str
    choose: Choice = first
    damages: tuple[Damage, ...] = tuple(Damage)
    needs_encryption: bool = False
    needs_compression: bool = False

    def find(self, directory: Path, history: History) -> Path:
        if self.pattern == DIRECTORY:
            return directory
        paths = sorted(directory.glob(self.pattern), key=lambda path: (len(path.name), path.name))
        assert paths, f"no {self.pattern} in {directory}, which holds {sorted(p.name for p in directory.iterdir())}"
        return self.choose(paths, history)


KINDS: Final = (
    FileKind("newest_wal", Scope.NODE, "log/*.log", current_segment),
    FileKind("older_wal", Scope.NODE, "log/*.log", previous_segment),
    FileKind("node_json", Scope.NODE, "node.json"),
    FileKind("node_again", Scope.NODE, "node-again.json"),
    FileKind("streams_json", Scope.NODE, "streams.json"),
    FileKind("streams_again", Scope.NODE, "streams-again.json"),
    FileKind("first_keys", Scope.NODE, "keys.json", needs_encryption=True),
    FileKind("second_keys", Scope.NODE, "keys-again.json", needs_encryption=True),
    FileKind("stamp", Scope.NODE, "stamp"),
    FileKind("manifest", Scope.NODE, "manifest"),
    FileKind("clock", Scope.NOTHING, "clock"),
    FileKind("lock", Scope.NOTHING, "lock"),
    FileKind("reserve", Scope.NOTHING, "reserve"),
    FileKind("newest_block", Scope.STREAM, "*.blk", last),
    FileKind("older_block", Scope.STREAM, "*.blk", first),
    FileKind("compressed_block", Scope.STREAM, "*.s2", last, needs_compression=True),
    FileKind("index", Scope.STREAM, "*.idx", last),
    FileKind("newer_checkpoint", Scope.STREAM, "state.?", last_written),
    FileKind("older_checkpoint", Scope.STREAM, "state.?", first_written),
    FileKind("stream_directory", Scope.STREAM, DIRECTORY, damages=(Damage.DELETED, Damage.EMPTIED, Damage.OUTDATED)),
    FileKind("wal_directory", Scope.NODE, "log", damages=(Damage.DELETED, Damage.OUTDATED)),
    FileKind("whole_store", Scope.NODE, DIRECTORY, damages=(Damage.OUTDATED,)),
)
"""To test a new kind of file, add a line here."""

TRANSIENT: Final = ("log/*.spare", "**/*.new", "**/*.tmp")
"""Files that are overwritten before they are read: recycled segments, and replacements that are being written."""


def unknown_files(store: Path) -> list[str]:
    """Return the files of a store that are of no known kind."""
    patterns = [
        f"streams/*/{kind.pattern}" if kind.scope is Scope.STREAM else kind.pattern
        for kind in KINDS
        if kind.pattern != DIRECTORY
    ]
    known = {path for pattern in (*patterns, *TRANSIENT) for path in store.glob(pattern)}
    return sorted(str(path.relative_to(store)) for path in store.rglob("*") if path.is_file() and path not in known)


def copy_store(source: Path, target: Path) -> None:
    """Copy a store, which may be in use, with the modification times of its files."""

    def copy_if_present(old: str, new: str) -> None:
        try:
            shutil.copy2(old, new)
        except FileNotFoundError:
            pass  # removed by the running node

    shutil.copytree(source, target, copy_function=copy_if_present)
