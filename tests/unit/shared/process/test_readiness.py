"""Tests for readiness records and run directories."""

import os
from pathlib import Path

from natsfleet.shared.process.readiness import (
    ReadinessRecord,
    RunDir,
    create_temp_run_dir,
    is_locked,
    is_run_dir,
    read_records,
    remove_stale_run_dirs,
)

DEAD_PID = 2**22 + 1  # above the kernel's largest pid


def record(role: str, pid: int = 0) -> ReadinessRecord:
    return ReadinessRecord(
        role=role,
        pid=pid or os.getpid(),
        ports={"nats": 4222},
        since="2026-01-01T00:00:00Z",
        pid_namespace=os.stat("/proc/self/ns/pid").st_ino,
    )


def test_record_round_trip(tmp_path: Path) -> None:
    run_dir = RunDir(str(tmp_path / "run"))
    run_dir.write(record("router"))
    assert read_records(run_dir.path) == {"router": record("router")}
    run_dir.remove("router")
    assert read_records(run_dir.path) == {}


def test_only_stale_records_are_removed(tmp_path: Path) -> None:
    first = RunDir(str(tmp_path))
    first.write(record("router", DEAD_PID))
    first.write(record("monitor"))
    RunDir(str(tmp_path)).close()
    assert list(read_records(str(tmp_path))) == ["monitor"]


def test_invalid_records_are_skipped(tmp_path: Path) -> None:
    for number, text in enumerate(("", "[]", "{}", '{"role": "x"}', '{"role":1,"pid":"x","ports":[],"since":0}')):
        (tmp_path / f"{number}.json").write_text(text)
    (tmp_path / "binary.json").write_bytes(b"\xff\xfe")
    (tmp_path / "other.txt").write_text("{}")
    assert read_records(str(tmp_path)) == {}


def test_temp_run_dir_is_removed_on_close(tmp_path: Path) -> None:
    path, lock = create_temp_run_dir(str(tmp_path), pid=os.getpid())
    run_dir = RunDir(path, lock=lock)
    run_dir.write(record("router"))
    assert os.stat(path).st_mode & 0o777 == 0o700
    assert is_locked(path)
    run_dir.close()
    assert not os.path.exists(path)
    assert not is_locked(path)


def test_only_stale_run_dirs_are_removed(tmp_path: Path) -> None:
    for name in ("natsfleet-12", "natsfleet-x", "other"):
        (tmp_path / name).mkdir()
    (tmp_path / "natsfleet-12" / "router.json").write_text("{}")
    active = RunDir(*create_temp_run_dir(str(tmp_path), pid=13))
    remove_stale_run_dirs(str(tmp_path))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["natsfleet-13", "natsfleet-x", "other"]
    active.write(record("router"))
    active.close()


def test_same_pid_in_two_namespaces_gets_separate_dirs(tmp_path: Path) -> None:
    """The lock protects a directory even if its pid does not exist in this namespace."""
    first = RunDir(*create_temp_run_dir(str(tmp_path), pid=DEAD_PID))
    remove_stale_run_dirs(str(tmp_path))
    second = RunDir(*create_temp_run_dir(str(tmp_path), pid=DEAD_PID))
    assert first.path != second.path
    first.write(record("router"))
    second.close()
    assert list(read_records(first.path)) == ["router"]
    first.close()
    assert list(tmp_path.iterdir()) == []


def test_run_dir_name_matching() -> None:
    assert is_run_dir("natsfleet-12")
    assert is_run_dir("natsfleet-12-1")
    assert not is_run_dir("natsfleet-")
    assert not is_run_dir("12")
    assert not is_run_dir("natsfleet-12\n")


def test_run_dir_survives_the_clean_up_of_a_node_that_starts_at_the_same_time(tmp_path, monkeypatch):
    create = os.makedirs

    def create_and_lose(path, **options):
        create(path, **options)
        monkeypatch.undo()
        remove_stale_run_dirs(str(tmp_path))

    monkeypatch.setattr(os, "makedirs", create_and_lose)
    path, lock = create_temp_run_dir(str(tmp_path), pid=7)
    assert is_locked(path)
    os.close(lock)
