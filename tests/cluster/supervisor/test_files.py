"""The files of a supervised node: log, pid file, ports file, readiness records."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.cluster.supervised import ROOT, eventually, supervised


def test_full_log_pipe_does_not_block(tmp_path: Path) -> None:
    read_fd, write_fd = os.pipe()
    try:
        with supervised(tmp_path, stderr=write_fd) as node:
            node.wait_ready()
            connection, _ = node.connect()
            connection.sendall(b"log 20000")
            assert connection.recv(100) == b"log 20000"
            connection.sendall(b"echo")
            assert connection.recv(100) == b"echo"
            connection.close()
            node.signal(signal.SIGTERM)
            assert node.wait_exit(seconds=2) == 0
    finally:
        os.close(write_fd)
        os.close(read_fd)


def test_dropped_log_lines_are_reported(tmp_path: Path) -> None:
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    log = bytearray()

    def read_more() -> bool:
        try:
            log.extend(os.read(read_fd, 65_536))
        except BlockingIOError:
            return False
        return b"[WRN] Dropped " in log or b"[WRN] Role router dropped " in log

    with supervised(tmp_path, stderr=write_fd) as node:
        node.wait_ready()
        connection, _ = node.connect()
        connection.sendall(b"log 20000")
        assert connection.recv(100) == b"log 20000"
        eventually(read_more, what=lambda: log[-2000:].decode())
        connection.close()
    os.close(write_fd)
    os.close(read_fd)


def test_role_stdout_is_logged(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        connection, _ = node.connect()
        connection.sendall(b"print")
        node.wait_log("[ERR] Role router: printed by the role")
        connection.close()


def test_sigusr1_reopens_log_file(tmp_path: Path) -> None:
    path = tmp_path / "n.log"
    with supervised(tmp_path, log={"log_file": str(path)}) as node:
        node.wait_ready()
        eventually(lambda: "Server is ready" in path.read_text())
        assert path.stat().st_mode & 0o777 == 0o640
        path.rename(tmp_path / "moved.log")
        node.signal(signal.SIGUSR1)
        eventually(lambda: path.exists() and path.read_text())
        assert path.read_text().endswith("[INF] File log re-opened\n")
        assert len(path.read_text().splitlines()) == 1
        assert 'Trapped "user defined signal 1" signal' in (tmp_path / "moved.log").read_text()
        assert node.log == ""


def test_reopen_without_log_file_is_ignored(tmp_path: Path) -> None:
    with supervised(tmp_path) as node:
        node.wait_ready()
        node.signal(signal.SIGUSR1)
        node.wait_log("File log re-open ignored, not a file logger")


def log_text(path: Path) -> str:
    """Return the log file's contents, or "" if it has just been renamed."""
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""


def test_log_rotation_and_purge(tmp_path: Path) -> None:
    path = tmp_path / "n.log"
    log = {"log_file": str(path), "log_size_limit_bytes": 5000, "log_max_num": 3}
    with supervised(tmp_path, log=log) as node:
        node.wait_ready()
        connection, _ = node.connect()
        connection.sendall(b"log 400")
        # The file is briefly missing during rotation.
        eventually(lambda: "line 399 of 400" in log_text(path))
        connection.close()
        backups = sorted(tmp_path.glob("n.log.*"))
        assert len(backups) == 2
        assert "Rotated log, backup saved as " in path.read_text().splitlines()[0]
        assert "Purged log file " in path.read_text()
        assert all(backup.stat().st_size < 6000 for backup in backups)


def test_unwritable_log_file_fails_startup(tmp_path: Path) -> None:
    with supervised(tmp_path, log={"log_file": str(tmp_path / "no" / "n.log")}) as node:
        assert node.wait_exit() == 1
        assert node.log.endswith(f" error opening file: open {tmp_path}/no/n.log: no such file or directory\n")


def test_pid_and_ports_file_lifecycle(tmp_path: Path) -> None:
    pid_file = tmp_path / "n.pid"
    with supervised(tmp_path, pid_file=str(pid_file), ports_file_dir=str(tmp_path)) as node:
        record = node.wait_ready()
        assert pid_file.read_text() == str(node.pid)
        ports_file = tmp_path / f"natsfleet-test_{node.pid}.ports"
        eventually(lambda: ports_file.exists() and ports_file.read_text())
        assert json.loads(ports_file.read_text()) == {"nats": [f"nats://127.0.0.1:{record.ports['nats']}"]}
        node.signal(signal.SIGTERM)
        assert node.wait_exit() == 0
        assert not ports_file.exists()
        assert pid_file.exists()


def test_wildcard_host_lists_ipv4_and_ipv6(tmp_path: Path) -> None:
    with supervised(tmp_path, host="0.0.0.0", ports_file_dir=str(tmp_path)) as node:
        record = node.wait_ready()
        port = record.ports["nats"]
        ports_file = tmp_path / f"natsfleet-test_{node.pid}.ports"
        urls = eventually(lambda: ports_file.exists() and json.loads(ports_file.read_text() or "{}"))["nats"]
        assert f"nats://127.0.0.1:{port}" in urls
        assert f"nats://[::1]:{port}" in urls
        node.wait_log(f"Listening for client connections on 0.0.0.0:{port}")


def test_temporary_readiness_records_are_removed(tmp_path: Path) -> None:
    temporary = tmp_path / "tmp"
    dead = temporary / f"natsfleet-{_dead_pid()}"
    dead.mkdir(parents=True)
    (dead / "router.json").write_text("{}")
    os.environ["TMPDIR"], before = str(temporary), os.environ.get("TMPDIR")
    try:
        with supervised(tmp_path, fleet={}) as node:
            record = temporary / f"natsfleet-{node.pid}" / "router.json"
            eventually(record.exists)
            assert not dead.exists()
            node.signal(signal.SIGINT)
            assert node.wait_exit() == 0
            assert list(temporary.iterdir()) == []
    finally:
        if before is None:
            del os.environ["TMPDIR"]
        else:
            os.environ["TMPDIR"] = before


def _dead_pid() -> int:
    ended = subprocess.Popen([sys.executable, "-S", "-c", ""], cwd=ROOT)
    ended.wait(timeout=10)
    return ended.pid
