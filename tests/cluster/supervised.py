"""Harness that runs a supervisor with test roles in a subprocess. Every wait has a timeout."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from natsfleet.shared.process.readiness import ReadinessRecord, read_records
from tests.kit.eventually import eventually_blocking

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_SECONDS = 10.0
T = TypeVar("T")

ECHO = {
    "name": "router",
    "module": "tests.cluster.roles.echo",
    "comm": "nf-router",
    "listeners": ["nats"],
    "essential": True,
}


def eventually(
    condition: Callable[[], T], *, seconds: float = DEADLINE_SECONDS, what: Callable[[], str] | None = None
) -> T:
    """Poll `condition` and return its first truthy value. Fail on timeout."""
    return eventually_blocking(
        condition,
        within_s=seconds,
        poll_s=0.01,
        error=lambda: AssertionError(f"not within {seconds} s: {what() if what else condition}"),
    )


class SupervisedNode:
    """A running `tests.cluster.node_program`. Its stderr goes to `log_path` unless a descriptor is given.

    `redirects` holds shell redirections such as `2>&-`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        roles: list[dict[str, Any]],
        stderr: int | None,
        redirects: str,
        options: dict[str, Any],
    ):
        self.directory = directory
        self.log_path = directory / "stderr.log"
        self.spec_path = directory / "node.json"
        self.data_dir = directory / "data"
        self.options = {"host": "127.0.0.1", "port": -1, "fleet": {"data_dir": str(self.data_dir)}, **options}
        self.roles = roles
        self.write_spec()
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [
                    "/bin/sh",
                    "-c",
                    f'exec "$@" {redirects}',
                    "sh",
                    sys.executable,
                    "-m",
                    "tests.cluster.node_program",
                    str(self.spec_path),
                ],
                cwd=ROOT,
                stderr=log if stderr is None else stderr,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )

    def write_spec(self, **changed: Any) -> None:
        """Update the options and write the node's JSON file, which is re-read on reload."""
        self.options.update(changed)
        self.spec_path.write_text(json.dumps({**self.options, "roles": self.roles}))

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def log(self) -> str:
        return self.log_path.read_text()

    def log_messages(self) -> list[str]:
        """Return the log lines without PID, timestamp and level."""
        return [re.sub(r"^\[\d+\] (?:\S+ \S+ )?\[\w+\] ", "", line) for line in self.log.splitlines()]

    def wait_log(self, text: str, *, count: int = 1) -> None:
        eventually(lambda: self.log.count(text) >= count, what=lambda: f"{text!r} in the log:\n{self.log}")

    def record(self, role: str = "router") -> ReadinessRecord | None:
        return read_records(str(self.data_dir / "run")).get(role)

    def wait_ready(self, role: str = "router", *, other_than: int = 0) -> ReadinessRecord:
        """Wait for a readiness record of `role` whose PID differs from `other_than`."""

        def ready() -> ReadinessRecord | None:
            assert self.process.poll() is None, self.log
            record = self.record(role)
            return record if record is not None and record.pid != other_than else None

        return eventually(ready, what=lambda: f"{role} ready:\n{self.log}")

    def connect(self) -> tuple[socket.socket, dict[str, Any]]:
        """Connect to the echo role and return the socket and the role's process info."""
        record = self.record("supervisor")
        assert record is not None
        connection = socket.create_connection(("127.0.0.1", record.ports["nats"]), timeout=DEADLINE_SECONDS)
        with connection.makefile("rb") as lines:
            return connection, json.loads(lines.readline())

    def children(self) -> list[int]:
        with open(f"/proc/{self.pid}/task/{self.pid}/children", encoding="ascii") as children:
            return [int(pid) for pid in children.read().split()]

    def signal(self, signum: int) -> None:
        self.process.send_signal(signum)

    def wait_exit(self, *, seconds: float = DEADLINE_SECONDS) -> int:
        return self.process.wait(timeout=seconds)


@contextmanager
def supervised(
    directory: Path,
    *,
    roles: list[dict[str, Any]] | None = None,
    stderr: int | None = None,
    redirects: str = "",
    **options: Any,
) -> Iterator[SupervisedNode]:
    """Run a node, and kill its process group on exit if it is still running."""
    node = SupervisedNode(directory, roles=roles or [ECHO], stderr=stderr, redirects=redirects, options=options)
    try:
        yield node
    finally:
        if node.process.poll() is None:
            os.killpg(node.pid, signal.SIGKILL)
        node.process.wait(timeout=DEADLINE_SECONDS)


def has_exited(pid: int) -> bool:
    """Return whether the process no longer exists or is a zombie."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            return stat.read().rpartition(b")")[2].split()[0] in (b"Z", b"X")
    except (FileNotFoundError, ProcessLookupError):
        return True
