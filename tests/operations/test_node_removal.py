"""`natsfleet admin remove`, beside a node and without a login."""

import json

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, jetstream_cluster
from tests.kit.monitoring import get
from tests.kit.tools import Tool

ACCOUNTS = "accounts { APP { jetstream: enabled, users: [{user: app, password: app}] } }"
SETTINGS = {"more": ACCOUNTS, "monitoring": True, "user": "app", "encrypted_node": ""}


def beside(cluster, name):
    environment = {"NATSFLEET_LOCAL_NODE": str(cluster.fleet[name].pid)}
    return Tool("natsfleet", home=cluster.fleet.folder, base_args=["admin"], environment=environment)


async def list_members(cluster, via):
    """Return the meta group's leader and then its followers, or nothing during an election."""
    meta = (await get(cluster.fleet[via], "/jsz")).json()["meta_cluster"]
    if meta.get("leader") not in cluster.servers:
        return []
    meta = (await get(cluster.fleet[meta["leader"]], "/jsz")).json()["meta_cluster"]
    return [meta["leader"], *(each["name"] for each in meta["replicas"])] if "replicas" in meta else []


async def list_hosts(cluster, stream, *, via):
    info = await cluster.cluster_info(stream, via=via)
    assert "desired" not in info and all(each["current"] for each in info.get("replicas", ()))
    return {info["leader"], *(each["name"] for each in info.get("replicas", ()))}


async def place(cluster, stream, hosts):
    """Create a stream with 20 messages on exactly these nodes, by their tags, and then let it go anywhere."""
    await cluster.seed(stream, num_replicas=len(hosts), placement={"tags": [f"for-{stream}"]})
    async with cluster.client() as js:
        config = (await js.api(f"STREAM.INFO.{stream}"))["config"]
        await js.api(f"STREAM.UPDATE.{stream}", **config | {"placement": None})
    await cluster.wait_caught_up(stream, via="n1", count=len(hosts))
    assert await list_hosts(cluster, stream, via="n1") == set(hosts)


async def list_problems(cluster, via):
    return (await get(cluster.fleet[via], "/problems?within_ms=500")).json()["problems"]


async def test_running_meta_leader_hands_over_its_streams_and_leaves(tmp_path):
    async with jetstream_cluster(tmp_path, count=4, **SETTINGS) as cluster:
        counts = {"A": 1, "B": 1, "C": 1, "D": 1, "E": 3, "F": 3}
        await cluster.wait_healthy()
        for stream, count in counts.items():
            await cluster.seed(stream, num_replicas=count)
        await cluster.seed("LATE")
        leaving, *staying = await eventually(lambda: list_members(cluster, "n1"))

        result = await beside(cluster, leaving).run("remove", leaving, "--json")
        assert json.loads(result.out)["removed"] == [leaving] and "left to move" in result.err
        # Until it is stopped, the node passes its liveness probe and serves its clients.
        assert (await get(cluster.fleet[leaving], "/healthz?js-enabled-only=true")).status == 200
        async with cluster.client(leaving) as js:
            assert (await js.publish("LATE.new"))["seq"] == 21
        await cluster.kill(leaving)
        assert sorted(await eventually(lambda: list_members(cluster, staying[0]))) == sorted(staying)
        for stream, count in counts.items():
            await cluster.check_serving(stream, at=staying[0])
            await cluster.wait_caught_up(stream, via=staying[0], count=count)
            assert await list_hosts(cluster, stream, via=staying[0]) <= set(staying)
        admin = beside(cluster, staying[0])
        assert json.loads((await admin.run("remove", leaving, "--json")).out)["removed"] == []
        assert "no node is left to remove" in (await admin.run("remove", f"--keep={','.join(staying)},n9")).text
        await admin.run("finalize")

        for arguments, refusal in (
            ([staying[1]], "cannot hold 'APP > E', 'APP > F': 3 replicas"),
            (["n9"], "there is no node n9"),
            ([f"--keep={staying[0]},n9"], "cannot keep n9"),
            (["--keep=n9", f"--keep={staying[0]}"], "cannot keep n9"),
            (staying, "no JetStream node would be left"),
        ):
            assert refusal in (await admin.run("remove", *arguments, fails=True)).text
        await cluster.seed("AFTER_REFUSALS", at=staying[0], num_replicas=3)


async def test_dead_nodes_are_removed_only_with_force_if_they_may_have_the_only_copy(tmp_path):
    tags = {
        "n1": "for-SAFE",
        "n2": "for-SAFE",
        "n3": "for-MOST",
        "n4": "for-MOST, for-SAFE",
        "n5": "for-MOST, for-ONLY",
    }
    async with jetstream_cluster(tmp_path, count=5, tags=tags, **SETTINGS) as cluster:
        for stream, hosts in (("SAFE", ["n1", "n2", "n4"]), ("MOST", ["n3", "n4", "n5"]), ("ONLY", ["n5"])):
            await place(cluster, stream, hosts)
        await cluster.kill("n4", "n5")

        async def list_advice():
            actions = {each["kind"]: each["action"] for each in await list_problems(cluster, "n1")}
            return actions if {"NodeMissing", "StreamQuorumLost"} <= actions.keys() else None

        advice = await eventually(list_advice, within_s=RECOVERY_S)
        for kind in ("NodeMissing", "StreamQuorumLost"):
            assert "natsfleet admin remove" in advice[kind] and "kubectl scale" in advice[kind]

        admin = beside(cluster, "n1")
        refusal = (await admin.run("remove", "n4", "n5", fails=True)).text
        assert "(n4, n5): 'APP > MOST', 'APP > ONLY'." in refusal and "--force" in refusal
        assert len(await eventually(lambda: list_members(cluster, "n1"))) == 5

        await admin.run("remove", "n4", "n5", "--force")
        for stream in ("SAFE", "MOST"):
            await cluster.check_serving(stream)
            await cluster.wait_caught_up(stream, via="n1")
            assert await list_hosts(cluster, stream, via="n1") == {"n1", "n2", "n3"}
        async with cluster.client() as js:
            await js.api("STREAM.DELETE.ONLY")
        await admin.run("finalize")
        assert sorted(await eventually(lambda: list_members(cluster, "n1"))) == ["n1", "n2", "n3"]
        kinds = {each["kind"] for each in await list_problems(cluster, "n1")}
        assert not kinds & {"NodeMissing", "StreamQuorumLost", "StreamUnderReplicated"}


async def test_online_node_that_has_lost_its_replica_counts_as_no_copy(tmp_path):
    tags = {"n3": "for-S", "n4": "for-S, for-PAIR", "n5": "for-S", "n2": "for-PAIR"}
    async with jetstream_cluster(tmp_path, count=5, tags=tags, **SETTINGS) as cluster:
        await place(cluster, "S", ["n3", "n4", "n5"])
        await place(cluster, "PAIR", ["n2", "n4"])
        await cluster.stop("n3")
        async with cluster.client() as js:
            await js.wait_for_stream_interest("S.late")
            assert (await js.publish("S.late"))["seq"] == 21
        await cluster.stop("n4", "n5")
        cluster.wipe("n5")
        await cluster.start("n3", "n5").wait_listening("n3", "n5")

        # PAIR has no leader either, but its other replica is intact.
        refusal = (await beside(cluster, "n1").run("remove", "n4", fails=True)).text
        assert "(n4): 'APP > S'." in refusal and "--force" in refusal
        async with cluster.start("n4").client() as js:
            await js.wait_for_messages("S", 21)


async def test_dead_node_is_removed_without_a_spare_one(tmp_path):
    async with jetstream_cluster(tmp_path, **SETTINGS) as cluster:
        await cluster.seed(num_replicas=3)
        await cluster.kill("n3")
        assert "removed n3" in (await beside(cluster, "n1").run("remove", "n3")).text
        await cluster.check_serving()
        assert sorted(await eventually(lambda: list_members(cluster, "n1"))) == ["n1", "n2"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["remove"], "either the names of the nodes or --keep"),
        (["remove", "n1", "--keep=n2"], "either the names of the nodes or --keep"),
        (["remove", "--keep=n1,"], "'n1,' has an empty item"),
        (["drain", "n1", "n2"], "only remove takes"),
    ],
)
async def test_arguments_are_checked(tmp_path, arguments, error):
    assert error in (await Tool("natsfleet", home=tmp_path).run("admin", *arguments, fails=True)).text


async def test_node_without_jetstream_refuses_at_once(fleet):
    fleet.start("n1", "")
    fleet["n1"].wait_ready()
    tool = Tool("natsfleet", home=fleet.folder, environment={"NATSFLEET_LOCAL_NODE": str(fleet["n1"].pid)})
    assert "has no JetStream" in (await tool.run("admin", "remove", "n1", fails=True)).text
