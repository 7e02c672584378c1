"""Tests for `natsfleet status`."""

from services.cli.status import describe_node
from services.shared.process.readiness import ReadinessRecord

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
