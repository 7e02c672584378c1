"""Loaded modules are most of an idle node's memory and start-up time, so each process has a budget of them."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from urllib.error import HTTPError

import pytest

from tests.cluster.supervised import DEADLINE_SECONDS, ROOT, eventually


class Budget(NamedTuple):
    """How many modules of natsfleet and of libraries a process may run, besides those that it inherits."""

    own: int
    libraries: int


BUDGETS: Final = {
    "supervisor": Budget(own=112, libraries=205),
    "nf-router": Budget(own=193, libraries=10),
    "nf-jetstream": Budget(own=234, libraries=15),
    "nf-monitor": Budget(own=57, libraries=150),
}
"""Before you raise a budget, see whether a type-only import avoids the new modules."""

RECORDING_LAUNCHER: Final = """\
import os, sys
from importlib.machinery import SourceFileLoader

record, execute = sys.argv.pop(1), SourceFileLoader.exec_module

def exec_module(loader, module):
    with open(record, "a") as file:
        file.write(f"{os.getpid()} {module.__name__}\\n")
    execute(loader, module)

SourceFileLoader.exec_module = exec_module
from natsfleet.cli.main import main
sys.exit(main())
"""

ModulesByProcess = dict[str, set[str]]


class RecordedNode(NamedTuple):
    """A node that was started without the fork server, whose processes record the modules that they run."""

    pid: int
    directory: Path

    def read_modules(self) -> ModulesByProcess:
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        names = {pid: Path(f"/proc/{pid}/comm").read_text().strip() for pid in children}
        names[str(self.pid)] = "supervisor"
        modules = defaultdict(set)
        for pid, module in map(str.split, (self.directory / "modules").read_text().splitlines()):
            if pid in names:  # The supervisor has discarded the router that it forked first.
                modules[names[pid]].add(module)
        return modules

    def status_of(self, path: str) -> int | None:
        """Return the HTTP status of a monitoring page, or None if the node does not serve its port yet."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            ports = json.loads((self.directory / f"nats-server_{self.pid}.ports").read_text())
            with opener.open(ports["monitoring"][0] + path, timeout=DEADLINE_SECONDS) as response:
                return int(response.status)
        except HTTPError as error:
            with error:
                return error.code
        except (OSError, ValueError):
            return None


@contextmanager
def healthy_node(directory: Path) -> Iterator[RecordedNode]:
    """Run a single node with JetStream and a monitoring port."""
    flags = ["-js", "-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-sd", directory, "--ports_file_dir", directory]
    command = [sys.executable, "-c", RECORDING_LAUNCHER, directory / "modules", "server", *flags]
    log = directory / "log"
    with log.open("wb") as output, subprocess.Popen(command, cwd=ROOT, stderr=output) as process:
        try:
            node = RecordedNode(process.pid, directory)
            eventually(lambda: node.status_of("/healthz") == 200, what=log.read_text)
            yield node
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> ModulesByProcess:
    with healthy_node(tmp_path_factory.mktemp("budget")) as node:
        # The first heartbeat makes the router load its monitoring pages. This request does so without a wait.
        assert node.status_of("/varz") == 200
        return node.read_modules()


@pytest.mark.parametrize("process", BUDGETS)
def test_process_stays_within_its_budget(modules: ModulesByProcess, process: str) -> None:
    own = {name for name in modules[process] if name.startswith("natsfleet.")}
    libraries = modules[process] - own
    assert 0 < len(own) <= BUDGETS[process].own, sorted(own)
    assert len(libraries) <= BUDGETS[process].libraries, sorted(libraries)


def test_node_without_declarations_loads_no_code_for_them(modules: ModulesByProcess) -> None:
    assert not [name for names in modules.values() for name in names if ".declarations" in name]


def test_node_without_tiers_loads_no_code_for_them(modules: ModulesByProcess) -> None:
    parts = (".tiers", ".tier_", ".object_storage", "obstore", "botocore")
    assert not [name for names in modules.values() for name in names if any(part in name for part in parts)]


def test_node_without_leafnodes_loads_no_code_for_sites(modules: ModulesByProcess) -> None:
    parts = (".site_", ".sites", ".unsent")
    assert not [name for names in modules.values() for name in names if any(part in name for part in parts)]


def test_node_without_mirrors_or_sources_loads_no_code_for_their_links(modules: ModulesByProcess) -> None:
    assert "natsfleet.jetstream_node.sourcing.link" not in modules["nf-jetstream"]


def test_single_node_loads_no_code_for_server_links(modules: ModulesByProcess) -> None:
    assert not modules["nf-router"] & {
        "natsfleet.router.leafnodes.registry",
        "natsfleet.shared.cluster.gateways.remote_clusters",
        "natsfleet.shared.cluster.routes.engine_transport",
        "natsfleet.shared.cluster.routes.mesh",
    }
