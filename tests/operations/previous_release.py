"""A cluster of the last release upgrades to this build one node at a time, and goes back. `make faults` runs this."""

import asyncio
import base64
from pathlib import Path

import pytest

from tests.cluster.jetstream.test_placement import TAGS, get_peer_names, wait_for_stream
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import REPOSITORY, ServerKind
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


def read_command_line(server):
    return "".join(Path(f"/proc/{pid}/cmdline").read_text() for pid in server.descendants())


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


@pytest.mark.parametrize(("source", "target"), [("n1", "n2"), ("n2", "n1")])
async def test_stream_moves_between_releases(tmp_path, source, target):
    """n1 runs this build, and the others the last release. The stream has full blocks that no checkpoint has seen."""
    cluster = JetStreamCluster(
        tmp_path, count=3, kind=ServerKind.NATSFLEET, more="", jetstream="", tags=TAGS, networks=None
    )
    cluster.builds = dict.fromkeys(("n2", "n3"), PREVIOUS)
    count, config = 3000, {"name": "S", "subjects": ["S.>"]}
    try:
        await cluster.start(*cluster.names)
        await cluster.wait_for_all_peers()
        async with cluster.client("n1") as js:
            await js.create_stream("S", placement={"tags": [f"az:{source[1]}"]})
            await js.wait_for_stream_interest("S.a")
            for seq in range(1, count + 1):
                assert (await js.publish(f"S.{seq % 7}", b"%020000d" % seq))["seq"] == seq
            await js.api("STREAM.MSG.DELETE.S", seq=count - 500)
            await js.api("STREAM.UPDATE.S", **config, placement={"tags": [f"az:{target[1]}"]})
            info = await wait_for_stream(js, "S", lambda info: get_peer_names(info) == {target})
            assert (info["state"]["messages"], info["state"]["num_subjects"]) == (count - 1, 7)
            for seq in range(1, count + 1, 50):
                message = (await js.api("STREAM.MSG.GET.S", seq=seq))["message"]
                assert base64.b64decode(message["data"]) == b"%020000d" % seq
        assert [str(PREVIOUS) in read_command_line(cluster.servers[name]) for name in ("n1", "n2")] == [False, True]
    finally:
        await cluster.kill(*cluster.servers)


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
