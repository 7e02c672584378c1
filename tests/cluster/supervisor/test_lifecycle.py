"""Startup, role restarts and shutdown of a supervised node."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from pathlib import Path

import pytest

from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from tests.cluster.supervised import ECHO, eventually, has_exited, supervised

MONITOR = {"name": "monitor", "module": "tests.cluster.roles.stubborn", "comm": "nf-monitor"}


def test_startup_log_order(tmp_path: Path) -> None:
    with supervised(tmp_path, server_name="n1") as node:
        record = node.wait_ready()
        connection, facts = node.connect()
        connection.close()
        node.wait_log("Server is ready")
        lines = [text for text in node.log_messages() if "Git:" not in text]
        assert lines[:2] == ["Starting nats-server", "  Version:  2.15.1"]
        assert lines[2:] == [
            f"  Product:  natsfleet {PRODUCT_VERSION}",
            "  Name:     n1",
            f"  ID:       {facts['server_id']}",
            f"Listening for client connections on 127.0.0.1:{record.ports['nats']}",
            "Server is ready",
        ]
        assert len(facts["server_id"]) == 56
        assert facts["server_id"].startswith("N")
        assert all(line.startswith(f"[{node.pid}] ") for line in node.log.splitlines())
        assert record.pid == facts["pid"]
        assert record.ports == {"nats": record.ports["nats"], "extra": 7}


def test_only_supervisor_is_named_nats_server(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        record = node.wait_ready()
        assert Path(f"/proc/{node.pid}/comm").read_text() == "nats-server\n"
        assert Path(f"/proc/{record.pid}/comm").read_text() == "nf-router\n"
        assert Path(f"/proc/{record.pid}/cmdline").read_bytes().rstrip(b"\0") == b"natsfleet: router"


def test_role_inherits_only_its_descriptors(tmp_path: Path) -> None:
    log_file = str(tmp_path / "n.log")
    with supervised(tmp_path, log={"log_file": log_file}) as node:
        node.wait_ready()
        connection, facts = node.connect()
        connection.close()
        shared = set(facts["fds"]) & {os.readlink(fd) for fd in Path(f"/proc/{node.pid}/fd").iterdir()}
        assert log_file not in shared
        # Only the listener and the role's output pipe are shared, not the signal pipe or the log.
        assert len([name for name in shared if name.startswith("socket:")]) == 1
        assert len([name for name in shared if name.startswith("pipe:")]) == 1


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_shutdown_completes_within_two_seconds(tmp_path: Path, signum: signal.Signals) -> None:
    with supervised(tmp_path) as node:
        role = node.wait_ready().pid
        started = time.monotonic()
        node.signal(signum)
        assert node.wait_exit(seconds=2) == 0
        assert time.monotonic() - started < 2
        assert has_exited(role)
        name = {signal.SIGINT: "interrupt", signal.SIGTERM: "terminated"}[signum]
        assert node.log_messages()[-4:] == [
            f'Trapped "{name}" signal',
            "Initiating Shutdown...",
            "router stops",
            "Server Exiting..",
        ]
        assert node.record() is None
        assert node.record("supervisor") is None


def test_sigint_to_process_group_stops_once(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        role = node.wait_ready().pid
        os.killpg(node.pid, signal.SIGINT)
        assert node.wait_exit(seconds=2) == 0
        assert has_exited(role)
        assert node.log.count("router stops") == 1


def test_roles_exit_when_supervisor_is_killed(tmp_path: Path) -> None:
    with supervised(tmp_path, roles=[ECHO, MONITOR]) as node:
        roles = [node.wait_ready("router").pid, node.wait_ready("monitor").pid]
        record = node.record("supervisor")
        assert record is not None
        node.signal(signal.SIGKILL)
        assert node.wait_exit() == -signal.SIGKILL
        eventually(lambda: all(has_exited(pid) for pid in roles), seconds=2)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", record.ports["nats"]), timeout=2)


def test_role_restart_refuses_no_connections(tmp_path: Path) -> None:
    with supervised(tmp_path, roles=[ECHO, MONITOR]) as node:
        first = node.wait_ready().pid
        monitor = node.wait_ready("monitor").pid
        supervisor = node.record("supervisor")
        assert supervisor is not None
        address = ("127.0.0.1", supervisor.ports["nats"])
        rejected: list[OSError] = []
        done = threading.Event()

        def connect_repeatedly() -> None:
            while not done.is_set():
                try:
                    socket.create_connection(address, timeout=5).close()
                except OSError as error:
                    rejected.append(error)

        connector = threading.Thread(target=connect_repeatedly)
        connector.start()
        try:
            os.kill(first, signal.SIGKILL)
            started = time.monotonic()
            connection, facts = eventually(lambda: connect_to_new_process(node.connect, first))
            elapsed = time.monotonic() - started
            connection.close()
        finally:
            done.set()
            connector.join()
        assert facts["pid"] != first
        assert elapsed < 1
        assert rejected == []
        second = node.wait_ready(other_than=first)
        assert second.pid == facts["pid"]
        assert node.wait_ready("monitor").pid == monitor
        node.wait_log(f"Role router (pid {first}) was killed by SIGKILL, restarting immediately")
        node.wait_log("Role router is ready again")
        assert node.log.count("Server is ready") == 1


def connect_to_new_process(connect, pid):  # type: ignore[no-untyped-def]
    """Return a connection and its process info, or None if the old process answers or resets it."""
    try:
        connection, facts = connect()
    except (ConnectionResetError, ValueError):
        return None
    if facts["pid"] == pid:
        connection.close()
        return None
    return connection, facts


def test_startup_crash_loop_stops_node(tmp_path: Path, expect_internal_error) -> None:
    expect_internal_error("of router fails")
    crashing = {"name": "router", "module": "tests.cluster.roles.crashing", "comm": "nf-router", "essential": True}
    with supervised(tmp_path, roles=[crashing, {**ECHO, "name": "other", "essential": False}]) as node:
        assert node.wait_exit() == 1
        assert "[FTL] Role router failed to start: it exited 5 times before becoming ready" in node.log
        assert "[ERR] Role router: RuntimeError: start 4 of router fails" in node.log
        assert "Server is ready" not in node.log


def test_permanent_role_failure_stops_node(tmp_path: Path) -> None:
    failing = {"name": "router", "module": "tests.cluster.roles.failing", "comm": "nf-router", "essential": True}
    with supervised(tmp_path, roles=[failing]) as node:
        assert node.wait_exit() == 1
        assert node.log.count("[FTL] The disk is missing") == 1
        assert "restarting" not in node.log


def test_role_is_killed_after_grace_period(tmp_path: Path) -> None:
    stubborn = {**MONITOR, "stop_grace_ns": 300_000_000}
    with supervised(tmp_path, roles=[ECHO, stubborn]) as node:
        node.wait_ready("router")
        role = node.wait_ready("monitor").pid
        node.signal(signal.SIGINT)
        assert node.wait_exit(seconds=2) == 0
        assert has_exited(role)
        assert "Role monitor did not stop in time, killing it" in node.log


def test_second_sigint_forces_shutdown(tmp_path: Path) -> None:
    with supervised(tmp_path, roles=[ECHO, {**MONITOR, "stop_grace_ns": 3_600_000_000_000}]) as node:
        node.wait_ready("router")
        node.wait_ready("monitor")
        node.signal(signal.SIGINT)
        node.wait_log("Initiating Shutdown...")
        eventually(lambda: node.signal(signal.SIGINT) or node.process.poll() is not None)
        assert node.wait_exit(seconds=2) == 0


def test_duplicate_sigint_stays_graceful(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        node.signal(signal.SIGINT)
        node.signal(signal.SIGINT)
        assert node.wait_exit(seconds=2) == 0
        assert "did not stop in time" not in node.log


def test_sigquit_dumps_stacks_and_exits_2(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        role = node.wait_ready().pid
        node.signal(signal.SIGQUIT)
        assert node.wait_exit(seconds=2) == 2
        assert has_exited(role)
        assert "event_loop.py" in node.log
        assert "echo.py" in node.log


def test_lame_duck_exits_after_last_client(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        connection, _ = node.connect()
        supervisor = node.record("supervisor")
        assert supervisor is not None
        address = ("127.0.0.1", supervisor.ports["nats"])
        node.signal(signal.SIGUSR2)
        node.wait_log("Entering lame duck mode, stop accepting new clients")
        eventually(lambda: is_refused(address))
        node.signal(signal.SIGTERM)
        node.signal(signal.SIGUSR2)
        node.wait_log('Trapped "terminated" signal')
        node.wait_log('Trapped "user defined signal 2" signal', count=2)
        connection.sendall(b"still served")
        assert connection.recv(100) == b"still served"
        assert node.process.poll() is None
        connection.close()
        assert node.wait_exit(seconds=2) == 0
        assert node.log_messages()[-3:] == ["Initiating Shutdown...", "router stops", "Server Exiting.."]


def is_refused(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, timeout=2).close()
    except ConnectionRefusedError:
        return True
    return False


def test_sigint_interrupts_lame_duck(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        connection, _ = node.connect()
        node.signal(signal.SIGUSR2)
        node.wait_log("Entering lame duck mode")
        node.signal(signal.SIGINT)
        assert node.wait_exit(seconds=2) == 0
        connection.close()


def test_only_valid_reload_reaches_roles(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        node.write_spec(max_payload_bytes=4096)
        node.signal(signal.SIGHUP)
        node.wait_log("router reloads 4096")
        node.wait_log("Reloaded server configuration")
        assert node.log_messages().index("Reloaded: max_payload = 4096") < node.log_messages().index(
            "Reloaded server configuration"
        )
        node.spec_path.write_text("{")
        node.signal(signal.SIGHUP)
        node.wait_log("[ERR] Failed to reload server configuration: ")
        assert node.log.count("router reloads") == 1


def test_port_in_use_fails_startup(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as occupied:
        port = occupied.getsockname()[1]
        with supervised(tmp_path, port=port) as node:
            assert node.wait_exit() == 1
            where = f"127.0.0.1:{port}"
            want = f'Error listening on port: {where}, "listen tcp {where}: bind: address already in use"'
            assert node.log_messages()[-1] == want
            assert node.log_messages()[0] == "Starting nats-server"


def test_start_on_the_port_of_a_running_node_leaves_its_pid_file(tmp_path: Path) -> None:
    pid_file = tmp_path / "n.pid"
    pid_file.write_text("123")
    with socket.create_server(("127.0.0.1", 0)) as occupied:
        port = occupied.getsockname()[1]
        with supervised(tmp_path, port=port, pid_file=str(pid_file)) as node:
            assert node.wait_exit() == 1
    assert pid_file.read_text() == "123"


def test_unwritable_pid_file_fails_startup(tmp_path: Path) -> None:
    with supervised(tmp_path, pid_file=str(tmp_path / "no" / "pid")) as node:
        assert node.wait_exit() == 1
        assert f"[FTL] Could not write pidfile: open {tmp_path}/no/pid: no such file or directory" in node.log


def test_startup_with_closed_stdio(tmp_path: Path) -> None:
    with supervised(tmp_path, redirects="<&- >&- 2>&-") as node:
        node.wait_ready()
        connection, _ = node.connect()
        connection.sendall(b"echo")
        assert connection.recv(100) == b"echo"
        connection.close()
