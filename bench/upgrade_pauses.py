"""Compares upgrade and rollback pauses with nats-server: `python -m bench.upgrade_pauses [BUILD]`.

Both run the shipped configurations and the same workload. BUILD is the virtual environment to upgrade from. nats-server
goes from 2.14 to 2.15 and back, using lame duck mode and /healthz.
"""

import asyncio
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path

from bench.kit.markdown import format_columns
from natsfleet.tools.upgrade.deployment import Node
from natsfleet.tools.upgrade.processes import Processes
from tests.kit.network_namespaces import private_network
from tests.kit.servers import REPOSITORY, find_nats_server
from tests.kit.tools import find_tool
from tests.operations.host import derived_build, installed_build, until_healthy, write_program
from tests.operations.plain_cluster import edge_site, leafnode_site, plain_cluster, roll
from tests.operations.workload import Workload

_FLEET_BLOCK = re.compile(r"^fleet \{(?:.*\}$|(?s:.*?)^\})", re.MULTILINE)
_LEAFNODE_USER = "authorization { user: edge, password: edge }\n"


def natsfleet(folder: Path) -> dict[str, float]:
    """Return the longest pause of each activity in seconds."""
    old = Path(sys.argv[1]).absolute() if sys.argv[1:] else derived_build(folder / "old", PRODUCT_VERSION="0.0.9")

    def upgrade_and_roll_back() -> None:
        roll(folder, "--to", installed_build() / "bin/natsfleet")
        roll(folder, "--rollback")

    with plain_cluster(folder, old), edge_site(folder, old):
        return asyncio.run(Workload().run_during(upgrade_and_roll_back))


@contextmanager
def nats_server_deployment(folder: Path) -> Iterator[None]:
    """Run the cluster and the site on nats-server 2.14, without enrolment and the other options that only natsfleet has."""
    ours = installed_build() / "bin/natsfleet"
    for name, server in (("old", find_tool("nats-server-2.14")), ("new", find_nats_server())):
        cases = f'server) shift; exec {folder}/{name}/nats-server "$@";; status) ;; *) {ours} "$@"'
        write_program(folder / name / "bin/natsfleet", f"#!/bin/sh\ncase $1 in {cases};; esac\n")
        (folder / name / "nats-server").symlink_to(server)
    source = folder / "source"
    for file in shutil.copytree(REPOSITORY / "deploy/cluster", source / "deploy/cluster").glob("*.conf"):
        file.write_text(_FLEET_BLOCK.sub("", file.read_text()))
    listener = source / "deploy/cluster/leafnode-listener.conf"
    listener.write_text(re.sub(r"(?m)^ping_.*", "", listener.read_text()) + _LEAFNODE_USER)
    with (
        plain_cluster(folder, folder / "old", source / "deploy/cluster/run"),
        leafnode_site(folder, folder / "old", "edge:edge"),
    ):
        yield


def nats_server(folder: Path) -> dict[str, float]:
    """Return the longest pause of each activity in seconds."""

    def upgrade_and_roll_back() -> None:
        processes = Processes({})
        for build in ("new", "old"):
            for node in (Node(str(folder / f"n{number}.pid"), "") for number in (1, 2, 3)):
                processes.current_build(node)
                processes.stop(node)
                processes.start(node, str(folder / build / "bin/natsfleet"))
                processes.release(node)
                until_healthy()

    with nats_server_deployment(folder):
        return asyncio.run(Workload().run_during(upgrade_and_roll_back))


def main() -> None:
    """Run both drills and print the results."""
    columns = {}
    for name, drill in (("natsfleet", natsfleet), ("nats-server", nats_server)):
        with private_network(), tempfile.TemporaryDirectory() as scratch, redirect_stdout(sys.stderr):
            columns[name] = {activity: f"{pause_s:.2f} s" for activity, pause_s in drill(Path(scratch)).items()}
    print(format_columns("Longest pause", columns))


if __name__ == "__main__":
    main()
