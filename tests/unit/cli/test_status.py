"""Tests for `natsfleet status`."""

import os
from pathlib import Path

import pytest

from natsfleet.cli import status as status_command
from natsfleet.cli.status import describe_node
from natsfleet.shared.process.readiness import ReadinessRecord

SINCE = "2026-01-01T00:00:00Z"
NODE = ReadinessRecord(role="supervisor", pid=1, ports={"nats": 4222}, since=SINCE, roles=("router", "monitor"))
ROUTER = ReadinessRecord(role="router", pid=2, ports={"nats": 4222}, since=SINCE)
MONITOR = ReadinessRecord(role="monitor", pid=3, ports={}, since=SINCE)


def test_node_is_up_when_all_roles_are_ready() -> None:
    records = {"supervisor": NODE, "router": ROUTER, "monitor": MONITOR}
    status = describe_node(records, alive=frozenset(records), run_dir="x")
    assert status.is_up
    assert status.lines == (
        f"node        pid 1, ports nats 4222, since {SINCE}",
        f"router      ready, pid 2, ports nats 4222, since {SINCE}",
        f"monitor     ready, pid 3, no ports, since {SINCE}",
    )


def test_missing_or_dead_role_is_not_ready() -> None:
    status = describe_node({"supervisor": NODE, "router": ROUTER}, alive=frozenset({"supervisor"}), run_dir="x")
    assert not status.is_up
    assert status.lines[1:] == ("router      not ready", "monitor     not ready")


def test_node_is_down_without_supervisor() -> None:
    status = describe_node({"router": ROUTER}, alive=frozenset({"router"}), run_dir="x/run")
    assert (status.lines, status.is_up) == (("no node is running in x/run",), False)


def test_script_that_starts_the_cluster_is_not_taken_for_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """`make cluster` links `deploy/cluster`, with its script `run`, beside the nodes' directories."""
    monkeypatch.chdir(tmp_path)
    os.makedirs("data/cluster/n1/run")
    os.makedirs("data/cluster/cluster")
    Path("data/cluster/cluster/run").touch()
    records = {"supervisor": NODE, "router": ROUTER, "monitor": MONITOR}
    monkeypatch.setattr(status_command, "read_records", lambda path: records if "n1" in path else {})
    monkeypatch.setattr(status_command, "is_running", lambda record, run_dir: True)
    assert status_command.print_status(["--roles-only"], environ={"TMPDIR": str(tmp_path)}) == 0
    assert "no node" not in capsys.readouterr().out
