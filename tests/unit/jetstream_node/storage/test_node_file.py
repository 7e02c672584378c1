"""`node.json` survives restarts and, in a cluster, corruption."""

from __future__ import annotations

from pathlib import Path

import pytest

from services.jetstream_node.meta.announcement import derive_node_id
from services.jetstream_node.meta.bootstrap import BootstrapVote
from services.jetstream_node.meta.entries import decode_entry
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.storage.encryption import FileKeys
from services.jetstream_node.storage.meta_store import FILE as META_FILE
from services.jetstream_node.storage.node_file import FILE, NodeFile
from services.shared.files.atomic_write import CorruptFileError, write_checksummed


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


def test_corrupt_file_is_fatal_when_standalone(tmp_path: Path) -> None:
    open_node_file(tmp_path, clustered=False)
    truncate(tmp_path / FILE)
    with pytest.raises(CorruptFileError, match=r"node\.json is corrupt"):
        open_node_file(tmp_path, clustered=False)
    assert (tmp_path / FILE).exists()
