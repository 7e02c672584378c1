"""A fork server that starts `natsfleet` commands from an interpreter with all modules already imported.

Loading Python, trio and natsfleet takes ten times as long as the rest of startup, and thousands of tests start servers.
Each fork runs the full command with its own arguments, environment, output and session. Startup tests, and commands that
run in the background, use the real executable.

When run as a program, this reads one JSON line `{arguments, environment, cwd, output, errors, exit, network}` per
command and replies with the pid. The exit code (negative for a signal) is later written to the file named by `exit`. At
EOF, all remaining children are killed.
"""

from __future__ import annotations

import ctypes
import functools
import gc
import json
import math
import os
import pkgutil
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO, Any, NoReturn

from tests.kit.eventually import eventually_blocking

REPOSITORY = Path(__file__).resolve().parents[2]
PRELOADED_PACKAGES = ("natsfleet",)
# Dependencies that the roles import lazily.
LAZY_IMPORTS = (
    "faulthandler",
    "nacl.bindings",
    "uvicorn.lifespan.off",
    "uvicorn.protocols.http.h11_impl",
    "encodings.idna",
)
POLL_S = 0.003
CLONE_NEWNET = 0x40000000
PR_SET_CHILD_SUBREAPER = 36


class ForkedProcess:
    """A forked command, with the subset of the `subprocess.Popen` interface that tests use."""

    def __init__(self, pid: int, exit_file: Path) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._exit_file = exit_file

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is still running."""
        if self.returncode is None:
            with suppress(FileNotFoundError):
                self.returncode = int(self._exit_file.read_text())
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process and return its exit code. Raises subprocess.TimeoutExpired."""
        eventually_blocking(
            lambda: self.poll() is not None,
            within_s=math.inf if timeout is None else timeout,
            poll_s=POLL_S,
            error=lambda: subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0),
        )
        assert self.returncode is not None
        return self.returncode

    def send_signal(self, signum: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with suppress(ProcessLookupError):  # exited, but the exit file is not written yet
                os.kill(self.pid, signum)


class ForkServer:
    """A thread-safe handle on the fork server, shared by all tests in this process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._parent = subprocess.Popen(
            [sys.executable, "-m", "tests.kit.warm_starts"],
            cwd=REPOSITORY,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )

    def start(
        self,
        *arguments: str,
        environment: dict[str, str],
        cwd: Path,
        output: Path,
        errors: Path | None = None,
        network: str = "",
    ) -> ForkedProcess:
        """Run `natsfleet ARGUMENTS...`, optionally in a network namespace.

        Its stdout goes to `output`, and so does its stderr unless `errors` names another file.
        """
        exit_file = output.with_suffix(".exit")
        request = {
            "arguments": arguments,
            "environment": environment,
            "cwd": str(cwd),
            "output": str(output),
            "errors": str(errors or output),
            "exit": str(exit_file),
            "network": network,
        }
        with self._lock:
            assert self._parent.stdin is not None and self._parent.stdout is not None
            self._parent.stdin.write(json.dumps(request).encode() + b"\n")
            self._parent.stdin.flush()
            return ForkedProcess(int(self._parent.stdout.readline()), exit_file)


@cache
def warm_starts() -> ForkServer:
    """Return this process's fork server, starting it on first use."""
    return ForkServer()


@functools.cache
def import_roles() -> None:
    """Import every module that a node may use."""
    for name in PRELOADED_PACKAGES:
        package = import_module(name)
        for module in pkgutil.walk_packages(package.__path__, f"{name}."):
            if not module.name.endswith("__main__") and not module.name.startswith("natsfleet.testing."):
                import_module(module.name)
    for name in LAZY_IMPORTS:
        import_module(name)


def preload() -> None:
    """Prepare this process for forks."""
    import_roles()
    gc.collect()
    gc.freeze()


def serve(requests: IO[bytes], responses: IO[bytes]) -> None:
    """Fork one command per request until EOF."""
    exit_files: dict[int, str] = {}

    def reap(*_: Any) -> None:
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if (path := exit_files.pop(child[0], None)) is None:  # a role of a killed node
                    continue
                with suppress(FileNotFoundError):  # the test already removed the directory
                    Path(f"{path}.new").write_text(str(os.waitstatus_to_exitcode(child[1])))
                    os.replace(f"{path}.new", path)

    for line in requests:
        request = json.loads(line)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        pid = os.fork()
        if pid == 0:
            run(request)
        exit_files[pid] = request["exit"]
        signal.signal(signal.SIGCHLD, reap)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        responses.write(b"%d\n" % pid)
        responses.flush()
    for pid in list(exit_files):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def enter_network(name: str) -> None:
    """Move this process into a network namespace created by `ip netns`."""
    with open(f"/run/netns/{name}") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter network namespace {name}")


def run(request: dict[str, Any]) -> NoReturn:
    """Run the requested command in the forked child and exit."""
    from natsfleet.cli.main import main
    from natsfleet.shared.process.spawn import exit_immediately

    code = 70
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        if request["network"]:
            enter_network(request["network"])
        os.setsid()
        os.chdir(request["cwd"])
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        output, errors = os.open(request["output"], flags), os.open(request["errors"], flags)
        devnull = os.open(os.devnull, os.O_RDONLY)
        for descriptor, source in ((0, devnull), (1, output), (2, errors)):
            os.dup2(source, descriptor)
        os.closerange(3, max(output, errors, devnull) + 1)
        os.environ.clear()
        os.environ.update(request["environment"])
        sys.argv = ["natsfleet", *request["arguments"]]
        code = main()
    except SystemExit as system_exit:
        code = system_exit.code if isinstance(system_exit.code, int) else int(system_exit.code is not None)
    except BaseException:
        import traceback

        traceback.print_exc()
    finally:
        exit_immediately(code)


if __name__ == "__main__":
    # Adopt the roles of killed nodes, so that their CPU time counts for their test.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    preload()
    serve(sys.stdin.buffer, sys.stdout.buffer)
