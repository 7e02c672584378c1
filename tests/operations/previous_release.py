"""A cluster of the last release upgrades to this build one node at a time, and goes back. `make faults` runs this."""

import asyncio
from pathlib import Path

from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import compose_config
from tests.operations.host import installed_build, message_count, nats
from tests.operations.mqtt_workload import mqtt_workload, script_with_mqtt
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

    script = script_with_mqtt(PREVIOUS / "source/deploy/cluster/run", tmp_path)
    with plain_cluster(tmp_path, PREVIOUS, script), edge_site(tmp_path, PREVIOUS), mqtt_workload():
        print("longest pauses:", asyncio.run(Workload().run_during(upgrade_and_roll_back)))


def test_volumes_of_the_previous_image_open_unchanged(project):
    url, before = "nats://secret@127.0.0.1:4222", compose_config(NATS_TOKEN="secret")
    project.add_build("natsfleet:previous", PREVIOUS)
    for service in before["services"].values():
        service |= {"image": "natsfleet:previous", "entrypoint": service.get("entrypoint") or ["natsfleet", "server"]}
    project.up(before)
    for storage in ("file", "memory"):
        flags = (f"--subjects={storage}", f"--storage={storage}", "--replicas=3", "--defaults")
        nats("stream", "add", storage, *flags, server=url)
        nats("publish", "--jetstream", storage, "kept", server=url)
    project.up(compose_config(NATS_TOKEN="secret"))
    assert [message_count(name, server=url) for name in ("file", "memory")] == [1, 1]
