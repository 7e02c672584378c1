"""`natsfleet server` as a drop-in for nats-server: flags, files, signals and exit codes, with the real router."""

from __future__ import annotations

import json
import os
import signal
import socket
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.supervised import DEADLINE_SECONDS, ROOT, eventually, has_exited
from tests.kit.jwts import Issuer, operator_jwt


class Server:
    """A server started through a shim named nats-server, as the client libraries' test suites do."""

    def __init__(self, directory: Path, *flags: str) -> None:
        shim = directory / "nats-server"
        shim.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m natsfleet.cli.main server "$@"\n')
        shim.chmod(shim.stat().st_mode | stat.S_IXUSR)
        self.directory = directory
        self.log_path = directory / "stderr.log"
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [shim, "--ports_file_dir", directory, *flags], cwd=ROOT, stderr=log, start_new_session=True
            )

    @property
    def log(self) -> str:
        return self.log_path.read_text()

    def ports(self) -> dict[str, list[str]]:
        """Wait for the ports file and return its contents."""
        path = self.directory / f"nats-server_{self.process.pid}.ports"

        def read() -> dict[str, list[str]]:
            assert self.process.poll() is None, self.log
            return json.loads(path.read_text() or "{}") if path.exists() else {}

        return eventually(read, what=lambda: self.log)

    def info(self) -> dict[str, object]:
        """Connect and return the server's INFO."""
        host, port = self.ports()["nats"][0].removeprefix("nats://").rsplit(":", 1)
        with socket.create_connection((host, int(port)), timeout=DEADLINE_SECONDS) as client:
            line = client.makefile("rb").readline()
        assert line.startswith(b"INFO "), line
        info: dict[str, object] = json.loads(line[5:])
        return info


@contextmanager
def run_server(directory: Path, *flags: str) -> Iterator[Server]:
    server = Server(directory, *flags)
    try:
        yield server
    finally:
        if server.process.poll() is None:
            os.killpg(server.process.pid, signal.SIGKILL)
        server.process.wait(timeout=DEADLINE_SECONDS)


def run_cli(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "natsfleet.cli.main", *args], cwd=ROOT, capture_output=True, text=True, timeout=20
    )


def test_info_matches_logged_identity(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a=127.0.0.1", "-p", "-1", "--server_name", "n1") as server:
        info = server.info()
        assert info["version"] == "2.15.1"
        assert info["server_name"] == "n1"
        eventually(lambda: f"  ID:       {info['server_id']}\n" in server.log, what=lambda: server.log)


def test_pgrep_finds_one_process(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1") as server:
        server.ports()
        command = ["pgrep", "-g", str(server.process.pid), "nats-server"]
        ours = subprocess.run(command, capture_output=True, text=True, timeout=10).stdout.split()
        assert ours == [str(server.process.pid)]


def test_secrets_are_hidden_from_cmdline(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1", "--user", "alice", "--pass", "verysecret") as server:
        server.ports()
        for pid in (server.process.pid, *_children(server.process.pid)):
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes()
            assert b"alice" not in arguments
            assert b"verysecret" not in arguments


@pytest.mark.parametrize(("signal_name", "code"), [("quit", 0), ("term", 0), ("stop", -signal.SIGKILL), ("ldm", 0)])
def test_signal_flag_accepts_pid_file(tmp_path: Path, signal_name: str, code: int) -> None:
    pid_file = tmp_path / "n.pid"
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1", "-P", str(pid_file)) as server:
        server.ports()
        roles = _children(server.process.pid)
        result = run_cli("server", "--signal", f"{signal_name}={pid_file}")
        assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
        assert server.process.wait(timeout=DEADLINE_SECONDS) == code
        eventually(lambda: all(has_exited(pid) for pid in roles), seconds=2)


def test_reload_updates_info(tmp_path: Path) -> None:
    file = tmp_path / "n.conf"
    file.write_text("host: 127.0.0.1, port: -1, max_payload: 1000")
    with run_server(tmp_path, "-c", str(file)) as server:
        assert server.info()["max_payload"] == 1000
        file.write_text("host: 127.0.0.1, port: -1, max_payload: 2000")
        assert run_cli("server", "--signal", f"reload={server.process.pid}").returncode == 0
        eventually(lambda: server.info()["max_payload"] == 2000, what=lambda: server.log)
        eventually(lambda: "[INF] Reloaded: max_payload = 2000\n" in server.log, what=lambda: server.log)
        file.write_text("host: 127.0.0.1, port: -1, max_payload: no")
        server.process.send_signal(signal.SIGHUP)
        eventually(lambda: "[ERR] Failed to reload server configuration: " in server.log)
        assert server.info()["max_payload"] == 2000


def test_reload_without_config_file_fails(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1") as server:
        server.ports()
        server.process.send_signal(signal.SIGHUP)
        text = "can only reload config when a file is provided using -c or --config"
        eventually(lambda: f"[ERR] Failed to reload server configuration: {text}\n" in server.log)


def test_killed_router_is_restarted(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1") as server:
        first = server.info()
        (router,) = _children(server.process.pid)
        os.kill(router, signal.SIGKILL)
        eventually(lambda: has_exited(router))
        assert server.info()["server_id"] == first["server_id"]
        eventually(lambda: "was killed by SIGKILL, restarting immediately" in server.log, what=lambda: server.log)


def test_http_and_https_ports_conflict(tmp_path: Path) -> None:
    with run_server(tmp_path, "-a", "127.0.0.1", "-p", "-1", "-m", "1", "-ms", "2") as server:
        assert server.process.wait(timeout=DEADLINE_SECONDS) == 1
        text = "[FTL] Can't start monitoring: can't specify both HTTP (1) and HTTPs (2) ports\n"
        assert server.log.endswith(text)


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("phase", ["handler", "router", "name", "monitor"])
def test_signal_during_startup_exits_cleanly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, signum: signal.Signals, phase: str
) -> None:
    """Send the signal right after the handlers are installed, a role is forked or the process name is set."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with run_server(tmp_path, "-a=127.0.0.1", "-p", "-1", "-m", "-1") as server:
        pid = server.process.pid

        def children() -> list[int]:
            return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

        def caught() -> bool:
            status = Path(f"/proc/{pid}/status").read_text()
            return bool(int(status.partition("SigCgt:")[2].split()[0], 16) >> (signal.SIGTERM - 1) & 1)

        reached = {
            "handler": caught,
            "router": lambda: bool(children()),
            "name": lambda: Path(f"/proc/{pid}/comm").read_text() == "nats-server\n" and caught(),
            "monitor": lambda: len(children()) == 2,
        }[phase]
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not reached():
            assert time.monotonic() < deadline
        child_pids = children()
        server.process.send_signal(signum)
        assert server.process.wait(timeout=DEADLINE_SECONDS) == 0
        for child in child_pids:
            eventually(lambda child=child: has_exited(child))  # type: ignore[misc]
        assert "Traceback" not in server.log
        assert "ERR" not in server.log


def test_invalid_config_fails_startup(tmp_path: Path) -> None:
    file = tmp_path / "n.conf"
    file.write_text("prot: 1")
    with run_server(tmp_path, "-c", str(file)) as server:
        assert server.process.wait(timeout=DEADLINE_SECONDS) == 1
        assert server.log == f'nats-server: {file}:1:0: unknown field "prot"\n\n'


def test_status_command(tmp_path: Path) -> None:
    file = tmp_path / "n.conf"
    file.write_text(f'host: 127.0.0.1, port: -1, fleet {{ data_dir: "{tmp_path}/data" }}')
    with run_server(tmp_path, "-c", str(file)) as server:
        server.ports()
        up = run_cli("status", f"{tmp_path}/data")
        assert up.returncode == 0
        assert "router      ready, pid " in up.stdout
    down = run_cli("status", f"{tmp_path}/data")
    assert (down.returncode, down.stdout) == (1, f"no node is running in {tmp_path}/data/run\n")


def test_monitor_command_requires_port(tmp_path: Path) -> None:
    result = run_cli("monitor", "-a", "127.0.0.1", "-p", "-1")
    assert result.returncode == 1
    assert "[FTL] Nothing to run: monitor (needs a monitoring port)" in result.stderr


def test_help_of_up_describes_its_defaults() -> None:
    text = run_cli("up", "--help").stdout
    assert "Usage: natsfleet up" in text and "./data" in text and "--config FILE" in text


def test_unknown_command_prints_usage() -> None:
    result = run_cli("frobnicate")
    assert result.returncode == 1
    assert "Usage: natsfleet COMMAND" in result.stderr


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@pytest.mark.parametrize(
    ("new", "code", "text"),
    [
        ("port: 4333\nmax_payload: 1000", 0, "a reload can apply configuration file"),
        ("port: 4444", 3, "needs a restart: config reload not supported for Port"),
        ("prot: 4333", 1, 'unknown field "prot"'),
    ],
)
def test_test_reload_tells_whether_a_restart_is_needed(tmp_path: Path, new: str, code: int, text: str) -> None:
    (tmp_path / "old.conf").write_text("port: 4333")
    (tmp_path / "new.conf").write_text(new)
    result = run_cli("server", "-c", str(tmp_path / "old.conf"), "--test_reload", str(tmp_path / "new.conf"))
    assert result.returncode == code and text in result.stderr, result.stderr


def test_expired_operator_is_reported(tmp_path: Path) -> None:
    operator, file = Issuer("operator"), tmp_path / "n.conf"
    token = operator.issue(operator.public, {"type": "operator", "version": 2}, name="OLD", exp=86400)
    file.write_text(f'operator: "{token}"\nresolver: MEMORY\nlisten: "127.0.0.1:-1"')
    for flags in (["-t"], []):
        refused = run_cli("server", "-c", str(file), *flags)
        assert refused.returncode == 1 and "every trusted operator has expired" in refused.stderr
    file.write_text(file.read_text().replace(f'"{token}"', f'["{token}", "{operator_jwt(Issuer("operator"))}"]'))
    warning = 'The JWT of operator "OLD" expired at 1970-01-02'
    assert warning in run_cli("server", "-c", str(file), "-t").stderr
    with run_server(tmp_path, "-c", str(file)) as server:
        server.ports()
        assert f"[WRN] {warning}" in server.log
