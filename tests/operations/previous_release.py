"""A cluster of the last release upgrades to this build one node at a time, and goes back. `make faults` runs this."""

import asyncio
from pathlib import Path

from tests.kit.servers import REPOSITORY
from tests.operations.host import installed_build
from tests.operations.plain_cluster import edge_site, plain_cluster, roll
from tests.operations.workload import Workload

PREVIOUS = REPOSITORY / ".tools" / "previous"


def running_builds(folder):
    """Return the virtual environment of each node's interpreter."""
    pids = (int((folder / f"n{number}.pid").read_text()) for number in (1, 2, 3))
    return [Path(Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0]).parents[1].resolve() for pid in pids]


def test_upgrade_from_the_last_release_and_rollback_lose_nothing(host, tmp_path):
    assert (PREVIOUS / ".wheel").exists(), "missing: the last release. Get it with: make .tools/previous/.wheel"

    def upgrade_and_roll_back():
        print(roll(tmp_path, "--to", installed_build() / "bin/natsfleet"))
        assert running_builds(tmp_path) == [installed_build().resolve()] * 3
        print(roll(tmp_path, "--rollback"))
        assert running_builds(tmp_path) == [PREVIOUS.resolve()] * 3

    with plain_cluster(tmp_path, PREVIOUS, PREVIOUS / "source/deploy/cluster/run"), edge_site(tmp_path, PREVIOUS):
        print("longest pauses:", asyncio.run(Workload().run_during(upgrade_and_roll_back)))
