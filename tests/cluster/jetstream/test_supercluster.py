"""One meta group across clusters: placement, moves, and clusters that stay separate."""

from __future__ import annotations

import shutil

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream_superclusters import ACCOUNTS, WAIT_S, Supercluster
from tests.kit.ports import free_ports
from tests.kit.servers import find_natsfleet, server_environment


def error_of(response):
    return response["error"]["err_code"]


async def test_streams_are_placed_used_and_moved_across_clusters(fleet):
    sites = Supercluster(fleet, A=2, B=2)
    sites.start("A", "B", jetstream="limits { max_ha_assets: 1 }")
    await sites.wait_for_group("A", "B")
    for cluster in "AB":

        async def is_led_there(cluster=cluster):
            await sites.api("a1", "META.LEADER.STEPDOWN", user="sys", placement={"cluster": cluster})
            await sites.api("a1", "INFO")
            return (await sites.meta("a1")).get("leader") in sites.nodes[cluster]

        await eventually(is_led_there, within_s=WAIT_S)
        for node in ("a2", "b2"):
            assert (await sites.create(node, f"{cluster}_{node}"))["name"] == node[0].upper()
    assert (await sites.api("b1", "STREAM.NAMES"))["streams"] == ["A_a2", "A_b2", "B_a2", "B_b2"]
    await sites.api("a1", "STREAM.CREATE.COPY", name="COPY", mirror={"name": "A_a2"}, placement={"cluster": "B"})

    async def lists_own_cluster_first():
        for node in ("a1", "a1", "b1", "b1", "a2", "b2"):  # the engine answers repeated requests
            alternates = (await sites.api(node, "STREAM.INFO.A_a2")).get("alternates", [])
            if [each["cluster"] for each in alternates] != sorted("AB", reverse=node[0] == "b"):
                return False
        return True

    await eventually(lists_own_cluster_first)
    assert (await sites.create("a1", "TAGGED", placement={"tags": ["b1"]}))["leader"] == "b1"
    for config in ({"num_replicas": 3}, {"placement": {"cluster": "C"}}):
        assert error_of(await sites.api("a1", "STREAM.CREATE.NO", name="NO", **config)) == 10005

    assert (await sites.create("a1", "S", num_replicas=2, placement={"cluster": "B"}))["name"] == "B"
    refused = await sites.api("a1", "STREAM.CREATE.HA", name="HA", num_replicas=2, placement={"cluster": "B"})
    assert refused["error"]["description"] == "no suitable peers for placement, miscellaneous issue"
    assert await sites.publish("a1", "S", "1") == 1
    await sites.api("a1", "CONSUMER.CREATE.S.C", stream_name="S", config={"durable_name": "C"})
    await sites.api("b1", "STREAM.UPDATE.S", name="S", num_replicas=2, placement={"cluster": "A"})
    assert (await sites.settled("b1", "S"))["cluster"]["name"] == "A"
    assert await sites.publish("b1", "S", "2") == 2
    consumer = await sites.api("b1", "CONSUMER.INFO.S.C")
    assert (consumer["cluster"]["name"], consumer["num_pending"]) == ("A", 2)

    for user, call, params, code in (
        ("sys", "ACCOUNT.STREAM.MOVE.NONE.S", {}, 10035),
        ("sys", "ACCOUNT.STREAM.MOVE.APP.NONE", {}, 10059),
        ("sys", "ACCOUNT.STREAM.MOVE.APP.S", {"server": "a1", "cluster": "B"}, 10044),
        ("sys", "ACCOUNT.STREAM.MOVE.APP.S", {"server": "b1"}, 10040),
        ("sys", "ACCOUNT.STREAM.MOVE.APP.S", {"tags": ["none"]}, 10005),
        ("app", "STREAM.PEER.REMOVE.S", {"peer": "a1"}, 10075),
        ("app", "CONSUMER.PEER.REMOVE.S.NONE", {"peer": "a1"}, 10014),
        ("app", "CONSUMER.PEER.REMOVE.S.C", {"peer": "b1"}, 10040),
        ("app", "CONSUMER.PEER.EVACUATE.S.C", {"peer": "a1"}, 10075),
    ):
        assert error_of(await sites.api("b1", call, user=user, **params)) == code, call
    await sites.api("a1", "ACCOUNT.STREAM.MOVE.APP.S", user="sys", server="a1")
    info = await sites.settled("a1", "S")
    assert (info["cluster"]["name"], info["state"]["messages"]) == ("B", 2)


async def test_clusters_with_streams_stay_separate_until_they_are_merged(fleet):
    sites = Supercluster(fleet, A=2, B=2)
    sites.start("A", "B", remotes="")
    for cluster, node in (("A", "a1"), ("B", "b1")):
        await sites.wait_for_group(cluster)
        await sites.create(node, "SAME", subjects=[node], num_replicas=2)
        await sites.publish(node, node, "1")
    await sites.create("b1", "ORDERS")
    await sites.publish("b1", "ORDERS", "1")
    sites.start("B")
    for node in ("a1", "b1"):
        await sites.wait_for_log(node, "keep separate meta groups")
        assert await sites.publish(node, node, "2") == 2
    await sites.api("b1", "STREAM.DELETE.SAME")
    assert (await sites.api("a1", "STREAM.NAMES"))["streams"] == ["SAME"]

    # The steps of docs/howto/supercluster.md.
    source, target = (f"nats://app:app@127.0.0.1:{fleet[node].client_port}" for node in ("b1", "a1"))
    command = [find_natsfleet(), "migrate", "--from", source, "--to", target, "--drop-placement"]
    await trio.run_process(command, cwd=fleet.folder, env=server_environment())
    assert await sites.publish("b1", "ORDERS", "2") == 2
    sites.kill("B")
    for node in sites.nodes["B"]:
        (fleet.folder / node).rename(fleet.folder / f"{node}.old")
    sites.start("B")
    await sites.wait_for_group("A", "B")
    await sites.api("b1", "STREAM.UPDATE.ORDERS", name="ORDERS", placement={"cluster": "B"})
    for stream, cluster in (("SAME", "A"), ("ORDERS", "B")):
        info = await sites.settled("b1", stream)
        assert (info["cluster"]["name"], info["state"]["messages"]) == (cluster, 2)
    assert not list(fleet.folder.glob("*/jetstream/quarantine/*"))


async def test_leader_leaves_a_node_without_its_leafnode_connection(fleet):
    sites, (hub, unused) = Supercluster(fleet, A=2), free_ports(2)
    fleet.start("hub", f'{ACCOUNTS}leafnodes {{ listen: "127.0.0.1:{hub}" }}')
    for node, port in (("a1", unused), ("a2", hub)):
        remote = f'{{url: "nats://app:app@127.0.0.1:{port}", account: APP, jetstream_cluster_migrate: true}}'
        # Without a remote for the system account the hint has no effect.
        sites.start(node, more=f"leafnodes {{ remotes: [{remote}] }}", jetstream="extension_hint: will_extend")
    await sites.wait_for_group("A")
    await sites.create("a1", "S", num_replicas=2)

    async def is_led_by(node):
        return (await sites.api("a1", "STREAM.INFO.S"))["cluster"].get("leader") == node

    await eventually(lambda: is_led_by("a2"), within_s=WAIT_S)
    fleet.start("hub", f'{ACCOUNTS}leafnodes {{ listen: "127.0.0.1:{unused}" }}')
    await eventually(lambda: is_led_by("a1"), within_s=WAIT_S)


async def test_clusters_with_different_system_accounts_form_their_own_meta_groups(fleet):
    sites = Supercluster(fleet, A=2, B=2)
    sites.start("A")
    sites.start("B", accounts=ACCOUNTS.replace("SYS", "OTHER"))
    for cluster, node in (("A", "a1"), ("B", "b1")):
        await sites.wait_for_group(cluster)
        assert (await sites.create(node, "S", subjects=[node]))["name"] == cluster


async def test_guests_outlive_the_home_cluster(fleet):
    sites = Supercluster(fleet, A=1, B=1, C=1)
    sites.start("A", "B", "C")
    await sites.wait_for_group("A", "B", "C")
    for node in ("a1", "b1", "c1"):
        await sites.create(node, node)
        await sites.publish(node, node, "1")
    await sites.wait_for_group("A", "B", "C")
    (home,) = (node for node in fleet.servers if "Bootstrapping" in fleet[node].log_text())
    first, second = sorted(fleet.servers.keys() - {home})
    sites.kill(home)
    sites.start(first)
    assert await sites.publish(second, first, "2") == 2
    await sites.create(first, "LATER")

    shutil.rmtree(fleet.folder / home)
    sites.start(home)

    async def has_rejoined():
        return "LATER" in ((await sites.api(home, "STREAM.NAMES")).get("streams") or ())

    await eventually(has_rejoined, within_s=WAIT_S)
    assert await sites.publish(home, second, "2") == 2
    assert "Bootstrapping" not in fleet[home].log_text()


async def test_mirror_of_a_bucket_converges_across_a_gateway(fleet):
    sites = Supercluster(fleet, A=2, B=2)
    sites.start("A", "B")
    await sites.wait_for_group("A", "B")

    async def expect_keys(*keys):
        async def is_equal():
            info = await sites.api("b1", "STREAM.INFO.KV_b", subjects_filter=">")
            return "state" in info and set(info["state"].get("subjects", ())) == {f"KV_a.{key}" for key in keys}

        await eventually(is_equal, within_s=WAIT_S)

    async def create_origin(*keys):
        origin = {"subjects": ["KV_a.>"], "max_msgs_per_subject": 1, "placement": {"cluster": "A"}}
        assert (await sites.api("a1", "STREAM.CREATE.KV_a", name="KV_a", **origin))["cluster"]["name"] == "A"
        for key in keys:
            await sites.publish("a1", f"KV_a.{key}", key)

    await create_origin("one", "two", "three")
    mirror = await sites.api(
        "b1", "STREAM.CREATE.KV_b", name="KV_b", mirror={"name": "KV_a"}, placement={"cluster": "B"}
    )
    assert mirror["cluster"]["name"] == "B"
    await expect_keys("one", "two", "three")
    await sites.api("a1", "STREAM.PURGE.KV_a", filter="KV_a.two")
    await expect_keys("one", "three")
    await sites.api("a1", "STREAM.DELETE.KV_a")
    await create_origin("new")
    await expect_keys("new")
