"""Every kind of file in a store, damaged in every way: nothing is lost that another copy holds, and no loss is silent.

A cell is named KIND-DAMAGE-ROLE-MOMENT-ENCRYPTION. With `FAULT_CYCLES` every cell runs on ext4, XFS and btrfs. Without it,
one sample runs in the temporary directory and a smaller one on each of those. To run some cells:

    FAULT_CYCLES=1 .venv/bin/python -m pytest tests/faults/test_damage_matrix.py -k "node_json-deleted and plain and xfs"

In a cluster, one of the other two nodes has missed the latest messages. It meets the damaged node first, so the damaged
node's vote decides whether those messages survive. The damaged node leads the meta group in plain runs, and follows in
encrypted ones.

Cells share a deployment where they can (`Cell.run`). With `-n`, add `--dist worksteal`, or the workers wait for each other.
"""

from __future__ import annotations

import fcntl
import os
import pickle
import shutil
import traceback
from contextlib import nullcontext
from dataclasses import dataclass, replace
from fnmatch import fnmatch
from typing import Final, NamedTuple

import pytest
import trio

from tests.faults.damage.cells import CELLS, Cell, Moment, Setting, StreamPlan
from tests.faults.damage.preparation import Past, prepare
from tests.faults.damage.runs import Outcome, run
from tests.faults.lengths import is_long_run
from tests.kit.file_systems import DISK_FILE_SYSTEMS, FileSystem, new_file_system

SAMPLE: Final = (
    "*_block-flipped-leader-running-plain",
    "index-truncated-leader-running-plain",
    "newer_checkpoint-deleted-follower-running-plain",
    "newest_wal-deleted-*er-killed-encrypted",
    "older_wal-flipped-*er-killed-encrypted",
    "node_json-deleted-*-stopped-plain",
    "*_block-*-standalone-stopped-encrypted",
    "*_checkpoint-*-standalone-stopped-encrypted",
    "streams_json-outdated-standalone-stopped-plain",
    "*_wal-emptied-standalone-killed-plain",
)
FILE_SYSTEM_SAMPLE: Final = (
    "stream_directory-*-standalone-running-plain",
    "*_checkpoint-*-standalone-running-plain",
    "*_block-flipped-standalone-running-plain",
    "newest_wal-emptied-standalone-killed-plain",
)
DISK_MEGABYTES: Final = 4096


class Trial(NamedTuple):
    """A cell, and the file system of its stores. `None` stands for that of the temporary directory."""

    cell: Cell
    file_system: FileSystem | None

    @property
    def name(self) -> str:
        return f"{self.cell.name}-{self.file_system or 'tempdir'}"

    @property
    def run(self) -> str:
        return f"{self.cell.run}-{self.file_system or 'tempdir'}"


@dataclass(frozen=True)
class Undetectable:
    """Cells whose damage no node can notice. They are checked like all others, except as `loses_tail` says."""

    cells: tuple[str, ...]
    reason: str
    loses_tail: bool = False
    """What was written after the older copy may vanish in silence. The rest must survive, and all nodes recover."""


UNDETECTABLE: Final = (
    Undetectable(
        ("whole_store-outdated-*",),
        "A volume snapshot takes back every record of what the node has written or voted for. A crash at that moment "
        "would have left the same store.",
        loses_tail=True,
    ),
    Undetectable(
        ("manifest-outdated-*-stopped-*", "node_again-outdated-*-stopped-*", "streams_again-outdated-*-stopped-*"),
        "A power failure, or a time under a release that does not know these files, leaves them behind too.",
    ),
    Undetectable(
        ("older_wal-*-stopped-*", "lock-*", "reserve-*", "stamp-deleted-*", "stamp-emptied-*"),
        "The file holds nothing that the node still needs, and may be absent from an intact store.",
    ),
)


def matches(cell: Cell, patterns: tuple[str, ...]) -> bool:
    return any(fnmatch(cell.name, pattern) for pattern in patterns)


def list_trials() -> list[Trial]:
    sampled = [] if is_long_run() else [Trial(cell, None) for cell in CELLS if matches(cell, SAMPLE)]
    cells = [cell for cell in CELLS if is_long_run() or matches(cell, FILE_SYSTEM_SAMPLE)]
    return sampled + [Trial(cell, file_system) for file_system in DISK_FILE_SYSTEMS for cell in cells]


class Runs:
    """Performs each run once, with those of its cells that pytest has selected. Workers share the outcomes."""

    def __init__(self, selected: list[Trial], directories: pytest.TempPathFactory) -> None:
        self._selected = selected
        self._directories = directories
        self._prepared: dict[tuple[Setting, tuple[StreamPlan, ...]], Past] = {}
        base = directories.getbasetemp()
        self._shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base

    def outcome(self, trial: Trial) -> Outcome:
        with (self._shared / f"{trial.run}.outcomes").open("ab+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if not file.seek(0, os.SEEK_END):
                cells = [other.cell for other in self._selected if other.run == trial.run]
                pickle.dump(self._try(cells, trial.file_system), file)
            file.seek(0)
            outcomes: dict[str, Outcome] = pickle.load(file)
        return outcomes[trial.cell.stream.name]

    def _try(self, cells: list[Cell], file_system: FileSystem | None) -> dict[str, Outcome]:
        try:
            return trio.run(self._perform, cells, file_system)
        except Exception:
            return {cell.stream.name: Outcome(faults=[traceback.format_exc()]) for cell in cells}

    async def _perform(self, cells: list[Cell], file_system: FileSystem | None) -> dict[str, Outcome]:
        setting, plans = cells[0].setting, tuple(dict.fromkeys(cell.stream for cell in cells))
        if setting.moment is Moment.RUNNING:
            setting = replace(setting, moment=Moment.STOPPED)
        if (setting, plans) not in self._prepared:
            self._prepared[setting, plans] = await prepare(self._directories.mktemp("prepared"), setting, plans)
        directory = self._directories.mktemp(cells[0].run)
        with new_file_system(directory, file_system, megabytes=DISK_MEGABYTES) if file_system else nullcontext():
            outcomes = await run(directory, self._prepared[setting, plans], cells)
        if not any(outcome.faults or outcome.losses for outcome in outcomes.values()):
            shutil.rmtree(directory)
        return outcomes


@pytest.fixture(scope="session")
def runs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Runs:
    parameters = (item.callspec.params.get("trial") for item in request.session.items if hasattr(item, "callspec"))
    return Runs([trial for trial in parameters if isinstance(trial, Trial)], tmp_path_factory)


@pytest.mark.parametrize("trial", list_trials(), ids=lambda trial: trial.name)
def test_damage_is_repaired_or_reported(trial: Trial, runs: Runs) -> None:
    cell, outcome = trial.cell, runs.outcome(trial)
    problems = list(outcome.faults)
    if any(matches(cell, undetectable.cells) for undetectable in UNDETECTABLE if undetectable.loses_tail):
        problems += outcome.older_losses
    elif cell.role.has_other_copies:
        problems += outcome.losses
    elif not outcome.errors:
        problems += [f"{loss}, and no error in the log names the stream or the file" for loss in outcome.losses]
    if problems:
        summary = "\n".join(dict.fromkeys(problems))
        pytest.fail(f"{summary}\nstream {cell.stream.name}, files {outcome.files}\n{outcome.log}", pytrace=False)


def test_sample_and_exceptions_name_existing_cells() -> None:
    for pattern in (
        *SAMPLE,
        *FILE_SYSTEM_SAMPLE,
        *(pattern for undetectable in UNDETECTABLE for pattern in undetectable.cells),
    ):
        assert any(matches(cell, (pattern,)) for cell in CELLS), pattern
