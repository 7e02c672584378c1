"""`node.json` survives restarts and damage."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from natsfleet.jetstream_node.meta.announcement import derive_node_id
from natsfleet.jetstream_node.meta.bootstrap import BootstrapVote
from natsfleet.jetstream_node.meta.entries import decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.storage.encryption import FileKeys
from natsfleet.jetstream_node.storage.meta_store import FILE as META_FILE
from natsfleet.jetstream_node.storage.node_file import FILE, FILES, NodeFile
from natsfleet.shared.files.atomic_write import write_checksummed


def open_node_file(directory: Path, *, clustered: bool = True, warnings: list[str] | None = None) -> NodeFile:
    warn = (warnings if warnings is not None else []).append
    return NodeFile(str(directory), name="n1", clustered=clustered, keys=FileKeys(), warn=warn)


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


def test_node_id_and_vote_persist(tmp_path: Path) -> None:
    first = open_node_file(tmp_path)
    first.save(BootstrapVote(voted_for=7))
    reopened = open_node_file(tmp_path)
    assert (reopened.node_id, reopened.vote) == (first.node_id, BootstrapVote(voted_for=7))


def test_corrupt_file_is_quarantined_and_disables_bootstrap(tmp_path: Path) -> None:
    warnings: list[str] = []
    open_node_file(tmp_path).save(BootstrapVote(voted_for=7))
    truncate(tmp_path / FILE)
    reopened = open_node_file(tmp_path, warnings=warnings)
    assert (reopened.node_id, reopened.vote) == (derive_node_id("n1"), BootstrapVote(group_exists=True))
    assert "node.json is corrupt" in warnings[0] and str(tmp_path / "quarantine" / "node.json-1") in warnings[0]
    assert (tmp_path / "quarantine" / "node.json-1").exists()
    assert open_node_file(tmp_path).vote == BootstrapVote(group_exists=True)


def test_node_id_is_recovered_from_meta_state(tmp_path: Path) -> None:
    machine = MetaStateMachine()
    params = {"number": 1, "life": 3, "start": 4, "name": "n1", "tags": [], "memory_bytes": 0, "file_bytes": 0}
    machine.apply(1, decode_entry({"node": params}))
    write_checksummed(str(tmp_path / META_FILE), machine.snapshot())
    open_node_file(tmp_path)
    truncate(tmp_path / FILE)
    assert open_node_file(tmp_path).node_id == 1


def complete_node_file(directory: Path) -> NodeFile:
    file = open_node_file(directory)
    file.complete()
    return file


@pytest.mark.parametrize("clustered", [True, False])
@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("damage", [truncate, Path.unlink])
def test_damaged_copy_is_reported_and_replaced(
    tmp_path: Path, damage: Callable[[Path], None], name: str, clustered: bool
) -> None:
    file, warnings = complete_node_file(tmp_path), list[str]()
    file.meta_id, file.node_id = 55, 9
    file.save(BootstrapVote(voted_for=7))
    damage(tmp_path / name)
    for _ in range(2):
        reopened = open_node_file(tmp_path, clustered=clustered, warnings=warnings)
        assert (reopened.node_id, reopened.meta_id, reopened.vote) == (9, 55, BootstrapVote(voted_for=7))
    assert [name in warning for warning in warnings] == [True]


def test_outdated_file_does_not_take_back_a_vote(tmp_path: Path) -> None:
    file, warnings = complete_node_file(tmp_path), list[str]()
    old = (tmp_path / FILE).read_bytes()
    file.save(BootstrapVote(voted_for=7))
    (tmp_path / FILE).write_bytes(old)
    assert open_node_file(tmp_path, warnings=warnings).vote == BootstrapVote(voted_for=7)
    assert "node.json is outdated" in warnings[0]


def test_crash_between_the_copies_is_not_damage(tmp_path: Path) -> None:
    file, warnings = complete_node_file(tmp_path), list[str]()
    old = (tmp_path / FILES[1]).read_bytes()
    file.save(BootstrapVote(voted_for=7))
    (tmp_path / FILES[1]).write_bytes(old)
    assert (open_node_file(tmp_path, warnings=warnings).vote, warnings) == (BootstrapVote(voted_for=7), [])


def test_file_written_after_a_rollback_is_trusted(tmp_path: Path) -> None:
    node_id, warnings = complete_node_file(tmp_path).node_id, list[str]()
    write_checksummed(str(tmp_path / FILE), f'{{"number": {node_id}, "follows": 7, "heard": true, "meta_id": 55}}')
    open_node_file(tmp_path, warnings=warnings).complete()
    assert (open_node_file(tmp_path, warnings=warnings).meta_id, warnings) == (55, [])


def test_node_without_both_copies_never_bootstraps(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    warnings: list[str] = []
    file = open_node_file(tmp_path, warnings=warnings)
    assert (file.node_id, file.vote, file.is_unverified) == (
        derive_node_id("n1"),
        BootstrapVote(group_exists=True),
        True,
    )
    assert "node.json is missing" in warnings[0]


def test_copy_that_cannot_be_written_again_is_reported_with_the_cause(tmp_path: Path) -> None:
    warnings: list[str] = []
    open_node_file(tmp_path).complete()
    (tmp_path / FILE).unlink()
    (tmp_path / f"{FILE}.new").mkdir()
    assert open_node_file(tmp_path, warnings=warnings).node_id == derive_node_id("n1")
    assert "cannot be written again" in warnings[-1] and "Is a directory" in warnings[-1]
