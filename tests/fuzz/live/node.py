"""Runs the node under test, reloads it, and reports what its log, its metrics and its processes show."""

from __future__ import annotations

import re
import signal
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.fuzz.live.connection import TIMEOUT_S
from tests.fuzz.live.setups import HOST, NODE, PEER, PEER_PORT_OFFSET, Configuration, Port, Setup
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import Server, ServerKind

SEPARATE_ROLES: Final = ("router", "jetstream_node", "resolver", "monitor")
EXCERPT_BYTES: Final = 12_000

_INTERNAL_ERROR: Final = re.compile(rb"Internal error in ")
_LOGGED_FAULT: Final = re.compile(
    # The indented traceback of an internal error is left to the report file, which has no rate limit.
    rb"\S Traceback \(most recent|panicked at |Role \S+ \(pid \d+\) (?:exited|was killed)|\[FTL\]"
    rb"|Failed to reload server configuration|Role link to (?!fuzzer)\S+ - Closed"
)
_ERROR_METRIC: Final = re.compile(r"^natsfleet_internal_errors_total\S* ([1-9]\S*)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ThreadTimes:
    """The seconds for which a thread has run, and for which it has been ready but had no CPU."""

    running_s: float
    queued_s: float


def read_thread_times(thread: Path) -> ThreadTimes:
    """Read the times from a thread's directory in /proc."""
    running_ns, queued_ns, _ = (thread / "schedstat").read_text().split()
    return ThreadTimes(int(running_ns) / 1e9, int(queued_ns) / 1e9)


class Node:
    """The processes of one setup. The companion is watched too, since the node passes input on to it."""

    def __init__(self, setup: Setup, folder: Path) -> None:
        self.configuration = Configuration(setup, folder)
        self.reloads = 0
        self._setup = setup
        self._own: list[Server] = []
        self._servers: list[Server] = []
        self._report_file = folder / "internal-errors"
        self._report_file.touch()
        self._offsets: Counter[Path] = Counter()
        self._pids: list[int] = []

    def start(self) -> None:
        for subcommand in SEPARATE_ROLES if self._setup.has_separate_roles else ("server",):
            self._own.append(self._start(NODE, Port.CLIENT, subcommand))
        if self._setup.is_clustered:
            self._start(PEER, Port.CLIENT + PEER_PORT_OFFSET, "server").wait_ready()
        self._own[0].wait_ready()

    def _start(self, name: str, port: int, subcommand: str) -> Server:
        config = self.configuration.text(name)
        self._servers.append(
            Server(
                ServerKind.NATSFLEET,
                config=config,
                listen=f"{HOST}:{port}",
                subcommand=subcommand,
                more_environment={REPORT_FILE_VARIABLE: str(self._report_file)},
            )
        )
        return self._servers[-1]

    def wait_for_roles(self) -> None:
        """Wait until every role is ready, and record the processes that must last for the whole run."""

        def is_healthy() -> bool:
            with suppress(OSError):
                return "ok" in _get("/healthz")
            return False

        eventually_blocking(is_healthy, within_s=TIMEOUT_S, what="the node to be healthy")
        self._pids = [pid for server in self._servers for pid in server.descendants()]

    def discard(self) -> None:
        for server in self._servers:
            server.discard()

    def reload(self) -> None:
        """Start a reload with the next generation of the configuration, without waiting for it."""
        self.reloads += 1
        text = self.configuration.text(NODE, self.reloads)
        for server in self._own:
            # An earlier reload may still be reading the file.
            staged = server.config_path.with_suffix(".new")
            staged.write_text(server.fixed_lines + text)
            staged.replace(server.config_path)
        for server in self._own:
            server.signal(signal.SIGHUP)

    def new_faults(self) -> list[str]:
        """Return an excerpt of each file that has reported a fault since the last call."""
        faults = []
        for path in (self._report_file, *(server.folder / "stderr.log" for server in self._servers)):
            with path.open("rb") as file:
                file.seek(self._offsets[path])
                text = file.read()
            text = text[: text.rfind(b"\n") + 1]
            self._offsets[path] += len(text)
            if found := (_INTERNAL_ERROR if path == self._report_file else _LOGGED_FAULT).search(text):
                start = text.rfind(b"\n", 0, found.start()) + 1
                faults.append(text[start : start + EXCERPT_BYTES].decode(errors="replace"))
        return faults

    def final_faults(self) -> list[str]:
        """Also check the processes and the metrics, since a log drops lines under load."""
        running = {pid for server in self._servers for pid in server.descendants()}
        faults = [f"process {pid} has exited" for pid in self._pids if pid not in running]
        try:
            faults += [found[0] for found in _ERROR_METRIC.finditer(_get("/metrics"))]
        except OSError as error:
            faults.append(f"the metrics are unavailable: {error}")
        return faults + self.new_faults()

    def thread_times(self) -> dict[str, ThreadTimes]:
        """Return the times of every thread of every role, by process name and thread ID."""
        times = {}
        for pid in self._pids:
            with suppress(OSError):
                name = Path(f"/proc/{pid}/comm").read_text().strip()
                for thread in Path(f"/proc/{pid}/task").iterdir():
                    times[f"{name}/{thread.name}"] = read_thread_times(thread)
        return times


def _get(path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{HOST}:{Port.MONITOR}{path}", timeout=TIMEOUT_S) as page:
        return page.read().decode()


@contextmanager
def running_node(setup: Setup) -> Iterator[Node]:
    with TemporaryDirectory(prefix="natsfleet-fuzz-") as folder:
        node = Node(setup, Path(folder))
        try:
            node.start()
            yield node
        finally:
            node.discard()
