"""Nodes that run as plain processes on this Linux host."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from natsfleet.tools.upgrade.deployment import (
    COMMAND_TIMEOUT_S,
    LOCAL_NODE_VARIABLE,
    Completed,
    Deployment,
    Node,
    Varz,
    names_config,
    run,
    try_run,
)
from natsfleet.tools.upgrade.identity import check_owner, parse_listening_ports
from natsfleet.tools.upgrade.journal import Keeper, Launch

POLL_S: Final = 0.02
KEEPER_S: Final = 7 * 24 * 3600
"""How long the environment of a node whose replacement has failed is kept for the next run."""
_STARTED_FIELD: Final = 19


class Processes(Deployment):
    """A `Deployment` whose handles are pid files.

    `save` persists `launches`, so a later run can start a stopped node. Meanwhile an idle process keeps the node's
    environment, where it is as private as it was in the node.
    """

    has_shared_build = False

    def __init__(self, launches: dict[str, Launch], save: Callable[[], None] = lambda: None) -> None:
        self._save = save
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
        self.release(node)
        self._launches[node.handle] = _read_launch(
            Path(f"/proc/{pid}"), fallback_log=os.path.abspath(f"{node.handle}.log")
        )
        return self._launches[node.handle]["build"]

    def check_url(self, node: Node, varz: Varz) -> None:
        """Compare the server behind the URL with the process in the pid file."""
        proc, descriptors = Path(f"/proc/{_read_pid(node)}"), []
        for link in (proc / "fd").iterdir():
            with suppress(FileNotFoundError):
                descriptors.append(os.readlink(link))
        tables = "".join(path.read_text() for path in (proc / "net").glob("tcp*"))
        ports = parse_listening_ports(tables, descriptors)
        check_owner(node, varz, ports, lambda: self.read_page(node, "/varz").text)

    def health(self, node: Node, argument: str) -> Completed:
        """Run the command of the build that the process runs."""
        if (pid := _read_pid(node)) is None:
            raise CommandError(f"{node.handle} does not name a running server")
        try:
            build = _read_launch(Path(f"/proc/{pid}"), fallback_log="")["build"]
        except OSError as error:
            raise CommandError(f"cannot read process {pid}: {error}") from None
        return try_run(build, "health", argument, environment=os.environ | {LOCAL_NODE_VARIABLE: str(pid)})

    def version(self, node: Node, build: str) -> str:
        """Query the executable's version."""
        return run(build, "version", "--json")

    def check_config(self, node: Node, build: str, flag: str) -> str:
        """Run the executable with the node's arguments and the flag."""
        launch = self._launch(node)
        if not names_config(launch["arguments"]):
            return ""
        return run(build, *launch["arguments"], flag, environment=launch["environment"], directory=launch["directory"])

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin`."""
        launch = self._launch(node)
        environment = launch["environment"] | dict(os.environ) | {LOCAL_NODE_VARIABLE: str(_read_pid(node))}
        return run(launch["build"], "admin", *arguments, environment=environment)

    def secret(self, node: Node, build: str, arguments: Sequence[str], *, stdin: str) -> str:
        """Run `natsfleet secret`."""
        return run(build, "secret", *arguments, stdin=stdin)

    def stop(self, node: Node) -> None:
        """Send SIGUSR2 and wait for the process to exit."""
        if (pid := _read_pid(node)) is None:
            return
        launch, started = self._launch(node), _read_start_time(pid)
        if not _is_keeping(launch):
            launch["keeper"] = _start_keeper(launch["environment"])
            self._save()
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGUSR2)
        deadline_s = time.monotonic() + COMMAND_TIMEOUT_S
        while started and _read_start_time(pid) == started:
            if time.monotonic() > deadline_s:
                raise CommandError(f"process {pid} is still running {COMMAND_TIMEOUT_S:.0f} s after SIGUSR2")
            time.sleep(POLL_S)

    def start(self, node: Node, build: str) -> None:
        """Start a detached process with the previous arguments, environment, directory and log."""
        launch = self._launch(node)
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
        # The node writes the file only if it has `--pid`. A shell may have done that for its first start.
        Path(node.handle).write_text(str(self._started[node].pid), encoding="ascii")

    def release(self, node: Node) -> None:
        """End the process that has kept the node's environment."""
        if (launch := self._launches.get(node.handle)) is not None and _is_keeping(launch):
            with suppress(ProcessLookupError):
                os.kill(launch.pop("keeper")["pid"], signal.SIGKILL)

    def _launch(self, node: Node) -> Launch:
        """Return how the node was started. After an interruption, its environment is in its keeper or in itself."""
        launch = self._launches[node.handle]
        if not launch["environment"] and node not in self._started:
            if (pid := launch["keeper"]["pid"] if _is_keeping(launch) else _read_pid(node)) is None:
                raise CommandError(
                    f"the environment of {node.handle} is gone, as after a reboot; start it yourself with "
                    f"`{shlex.join([launch['build'], *launch['arguments']])}` in {launch['directory']}, then run again"
                )
            launch["environment"] = _read_environment(Path(f"/proc/{pid}"))
        return launch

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


def _read_start_time(pid: int) -> str:
    """Return when a process started, or an empty string if it has exited."""
    with suppress(FileNotFoundError, ProcessLookupError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
        return "" if fields[0] in "ZX" else fields[_STARTED_FIELD]
    return ""


def _start_keeper(environment: dict[str, str]) -> Keeper:
    nothing = subprocess.DEVNULL
    process = subprocess.Popen(
        [shutil.which("sleep") or "/bin/sleep", str(KEEPER_S)],
        env=environment,
        cwd="/",
        stdin=nothing,
        stdout=nothing,
        stderr=nothing,
        start_new_session=True,
    )
    return Keeper(pid=process.pid, started=_read_start_time(process.pid))


def _is_keeping(launch: Launch) -> bool:
    return "keeper" in launch and _read_start_time(launch["keeper"]["pid"]) == launch["keeper"]["started"] != ""


def _read_environment(proc: Path) -> dict[str, str]:
    variables = os.fsdecode((proc / "environ").read_bytes()).split("\0")
    return {name: value for name, _, value in (variable.partition("=") for variable in variables if variable)}


def _read_launch(proc: Path, *, fallback_log: str) -> Launch:
    if proc.stat().st_uid != os.geteuid():
        raise CommandError(f"process {proc.name} belongs to another user; run this command as that user")
    argv = os.fsdecode((proc / "cmdline").read_bytes()).rstrip("\0").split("\0")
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
        environment=_read_environment(proc),
        directory=str(directory),
        log=str(log) if log.is_file() else fallback_log,
    )
