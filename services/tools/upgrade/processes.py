"""Nodes that run as plain processes on this Linux host."""

from __future__ import annotations

import os
import select
import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from services.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from services.tools.command import CommandError
from services.tools.upgrade.deployment import COMMAND_TIMEOUT_S, Node, run
from services.tools.upgrade.journal import Launch


class Processes:
    """A `Deployment` whose handles are pid files.

    The journal persists `launches`, so a later run can start a stopped node.
    """

    def __init__(self, launches: dict[str, Launch]) -> None:
        self._launches = launches
        self._started: dict[Node, subprocess.Popen[bytes]] = {}

    def resolve(self, node: Node, build: str) -> str:
        """Return the real path of a `natsfleet` executable."""
        path = os.path.realpath(shutil.which(build) or build)
        if os.path.basename(path) != PRODUCT or not os.path.isfile(path):
            raise CommandError(f"{build} is not an executable named {PRODUCT}")
        return path

    def current_build(self, node: Node) -> str:
        """Return the running executable and record how it was started."""
        if (pid := _read_pid(node)) is None:
            raise CommandError(f"{node.handle} does not name a running server")
        self._launches[node.handle] = _read_launch(
            Path(f"/proc/{pid}"), fallback_log=os.path.abspath(f"{node.handle}.log")
        )
        return self._launches[node.handle]["build"]

    def version(self, node: Node, build: str) -> str:
        """Query the executable's version."""
        return run(build, "version", "--json")

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` with this shell's NATS variables, falling back to the node's."""
        launch = self._launches[node.handle]
        return run(launch["build"], "admin", *arguments, environment=launch["environment"] | dict(os.environ))

    def stop(self, node: Node) -> None:
        """Send SIGUSR2 and wait for the process to exit."""
        if (pid := _read_pid(node)) is None:
            return
        with suppress(ProcessLookupError), open(os.pidfd_open(pid), "rb", buffering=0) as process:
            signal.pidfd_send_signal(process.fileno(), signal.SIGUSR2)
            if not select.select([process], [], [], COMMAND_TIMEOUT_S)[0]:
                raise CommandError(f"process {pid} is still running {COMMAND_TIMEOUT_S:.0f} s after SIGUSR2")

    def start(self, node: Node, build: str) -> None:
        """Start a detached process with the previous arguments, environment, directory and log."""
        launch = self._launches[node.handle]
        launch["build"] = build
        with open(launch["log"], "ab") as log:
            self._started[node] = subprocess.Popen(
                [build, *launch["arguments"]],
                env=launch["environment"],
                cwd=launch["directory"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def exit_report(self, node: Node) -> str:
        """Report the exit of a node launched by `start`."""
        code = self._started[node].poll()
        return "" if code is None else f"exit code {code}, see {self._launches[node.handle]['log']}"


def _read_pid(node: Node) -> int | None:
    """Return the node's PID, or None if the pid file is missing or stale."""
    with suppress(FileNotFoundError, ProcessLookupError, ValueError):
        pid = int(Path(node.handle).read_text())
        name, _, rest = Path(f"/proc/{pid}/stat").read_text().partition("(")[2].rpartition(") ")
        if name in (PRODUCT, SERVER_PROGRAM) and not rest.startswith("Z"):
            return pid
    return None


def _read_launch(proc: Path, *, fallback_log: str) -> Launch:
    if proc.stat().st_uid != os.geteuid():
        raise CommandError(f"process {proc.name} belongs to another user; run this command as that user")
    argv, variables = (
        os.fsdecode((proc / name).read_bytes()).rstrip("\0").split("\0") for name in ("cmdline", "environ")
    )
    index = next((index for index, arg in enumerate(argv) if os.path.basename(arg) in (PRODUCT, SERVER_PROGRAM)), None)
    if index is None:
        raise CommandError(f"process {proc.name} was not started by a {PRODUCT} executable")
    arguments = argv[index + 1 :]
    if any("@" in arg or arg.lstrip("-").partition("=")[0] in ("user", "pass", "auth") for arg in arguments):
        raise CommandError(
            f"process {proc.name} has hidden the credentials in its arguments; move them to its configuration"
        )
    directory, log = (proc / "cwd").resolve(), (proc / "fd/2").resolve()
    return Launch(
        build=str((directory / argv[index]).resolve().with_name(PRODUCT)),
        arguments=["server", *arguments] if argv[index].endswith(SERVER_PROGRAM) else arguments,
        environment={name: value for name, _, value in (variable.partition("=") for variable in variables if variable)},
        directory=str(directory),
        log=str(log) if log.is_file() else fallback_log,
    )
