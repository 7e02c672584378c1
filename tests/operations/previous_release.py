"""A cluster of the previous release upgrades to this build one node at a time, and goes back. `make faults` runs this."""

import asyncio
import base64
import re
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from natsfleet.shared.identity.nkeys import KeyKind, generate, public_key
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX, STORE_FORMAT_MIN
from natsfleet.shared.wire.stored_formats import UPGRADE_PATHS
from tests.cluster.jetstream.test_placement import TAGS, get_peer_names, wait_for_stream
from tests.durability.idle_streams import IDLE_STREAMS, read_store_format
from tests.durability.test_conversion import wait_converted
from tests.durability.test_formats import check_contents, check_orders, unpack
from tests.kit.certificates import CertificateAuthority
from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import REPOSITORY
from tests.operations.host import get_page, installed_build
from tests.operations.mqtt_workload import mqtt_workload, script_with_mqtt
from tests.operations.plain_cluster import edge_site, plain_cluster, roll
from tests.operations.test_route_password import add_route_password
from tests.operations.workload import Workload, run_under_load

RELEASE_SITE_FLAGS = "feature_flags { js_ack_fc_v2: true }\n"
"""The release's `edge join` writes this into a site's files, and that of this build does not."""


@pytest.fixture
def release():
    """The virtual environment of the release that the Makefile names. Its checkout is in `source`."""
    [commit] = re.findall(r"(?m)^PREVIOUS_RELEASE := (.*)", (REPOSITORY / "Makefile").read_text())
    build = Path(".tools/releases", commit)
    assert (REPOSITORY / build / ".wheel").exists(), f"missing: the previous release. Get it with: make {build}/.wheel"
    return REPOSITORY / build


def running_builds(folder):
    """Return the virtual environment of each node's interpreter."""
    pids = (int((folder / f"n{number}.pid").read_text()) for number in (1, 2, 3))
    return [Path(Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0]).parents[1].resolve() for pid in pids]


def read_command_line(server):
    return "".join(Path(f"/proc/{pid}/cmdline").read_text() for pid in server.descendants())


def test_upgrade_from_a_release_and_rollback_lose_nothing(host, tmp_path, release):
    def upgrade_and_roll_back():
        print(roll(tmp_path, "--to", installed_build() / "bin/natsfleet"))
        assert running_builds(tmp_path) == [installed_build().resolve()] * 3
        print(roll(tmp_path, "--rollback"))
        assert running_builds(tmp_path) == [release.resolve()] * 3

    script = script_with_mqtt(release / "source/deploy/cluster/run", tmp_path)
    with plain_cluster(tmp_path, release, script), edge_site(tmp_path, release), mqtt_workload():
        print("longest pauses:", asyncio.run(Workload().run_during(upgrade_and_roll_back)))


def test_finalizing_ends_the_way_back_to_the_release(host, tmp_path, release):
    stores = [tmp_path / name for name in ("n1", "n2", "n3")]
    unpack("cluster", tmp_path, STORE_FORMAT_MIN)
    (tmp_path / "local").mkdir()
    (tmp_path / "local/own.conf").write_text("accounts { APP { jetstream: enabled } }")
    with plain_cluster(tmp_path, release, release / "source/deploy/cluster/run"):
        assert "replaced 3 nodes" in roll(tmp_path, "--to", installed_build() / "bin/natsfleet", "--allow-memory-loss")
        assert [read_store_format(store) for store in stores] == [STORE_FORMAT_MIN] * 3
        assert f"finalized at format {STORE_FORMAT_MAX}" in roll(tmp_path, "--finalize")
        assert f"cannot read format {STORE_FORMAT_MAX}" in roll(tmp_path, "--rollback", fails=True)


@pytest.mark.parametrize(("source", "target"), [("n1", "n2"), ("n2", "n1")])
async def test_stream_moves_between_releases(fleet, release, source, target):
    """n1 runs this build, and the others a release. The stream has full blocks that no checkpoint has seen."""
    builds = {name: {"build": release} for name in ("n2", "n3")}
    cluster = JetStreamCluster(fleet, settings=ClusterSettings(tags=TAGS), options=builds)
    count, config = 3000, {"name": "S", "subjects": ["S.>"]}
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
    assert [str(release) in read_command_line(cluster.servers[name]) for name in ("n1", "n2")] == [False, True]


async def test_site_of_the_release_works_with_this_hub_and_finalizes_itself_after_its_upgrade(fleet, release):
    hub = await EdgeHub(fleet).wait_ready()
    await hub.join((await hub.add("shop"))["token"])
    config, store = hub.format_site_config("shop"), fleet.folder / "shop"

    async def send_event(count):
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.wait_for_messages("EVENTS", count - 1)
            await shop.wait_for_stream_interest("events.shop.sale")
            await shop.publish("events.shop.sale")

    async def wait_for_copy(count):
        async with jetstream_client(fleet["n1"]) as center:
            await center.wait_for_messages("EVENTS_shop", count)

    fleet.start("shop", config + RELEASE_SITE_FLAGS, build=release)
    await send_event(1)
    await wait_for_copy(1)
    assert not re.search(r"\[(ERR|FTL)\]|has not applied", fleet["shop"].log_text())

    fleet.kill("n1")
    fleet.start("shop", config)
    await send_event(2)
    fleet.start("shop", config + RELEASE_SITE_FLAGS, build=release)  # It has not reached its hub, so it can go back.
    await send_event(3)

    fleet.restart("n1")
    fleet.start("shop", config)
    await wait_for_copy(3)
    await eventually(lambda: read_store_format(store) == STORE_FORMAT_MAX, within_s=30)


@pytest.mark.parametrize(
    ("stream", "template"),
    [
        ("KV_settings", "buckets { settings { mirror { name: settings }, hub {} } }"),
        ("LOGS", "streams { LOGS { subjects: [logs], unsent: drop, hub {} } }"),
    ],
    ids=["mirror", "dropping"],
)
async def test_site_that_keeps_no_unsent_messages_finalizes_itself(fleet, release, stream, template):
    hub = await EdgeHub(fleet, edge=template).wait_ready()
    await hub.join((await hub.add("shop"))["token"])
    config, store = hub.format_site_config("shop"), fleet.folder / "shop"
    fleet.start("shop", config + RELEASE_SITE_FLAGS, build=release)
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.wait_for_messages(stream, 0)
    assert not re.search(r"\[(ERR|FTL)\]|has not applied", fleet["shop"].log_text())

    fleet.start("shop", config)
    await eventually(lambda: read_store_format(store) == STORE_FORMAT_MAX, within_s=20)


async def test_cluster_with_idle_streams_upgrades_and_rolls_back(fleet, release):
    """n3 keeps the release, so it applies the entries with which the upgraded nodes convert the stream."""
    unpack("cluster", fleet.folder, IDLE_STREAMS)
    builds = {name: {"build": release} for name in ("n1", "n2", "n3")}
    cluster = JetStreamCluster(fleet, options=builds)
    await cluster.start().wait_healthy()

    async def replace(name, options):
        await cluster.stop(name)
        builds[name] = options
        await cluster.start(name).wait_healthy()

    for name in ("n1", "n2"):
        await replace(name, {})
    await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
    await wait_converted(cluster.store("n1"))
    for name in ("n1", "n2"):
        await replace(name, {"build": release})
    async with cluster.client() as js:
        await check_orders(js)


@pytest.mark.parametrize("is_new", [False, True])
async def test_node_refuses_a_cluster_that_is_not_finalized(fleet, release, is_new):
    unpack("cluster", fleet.folder, 5)
    builds = {name: {"build": release} for name in ("n1", "n2", "n3")}
    cluster = JetStreamCluster(fleet, 4, options=builds)
    await cluster.start("n1", "n2", "n3").wait_healthy()
    name = "n4" if is_new else "n3"
    if not is_new:
        await cluster.stop(name)
    builds[name] = {}
    refused = cluster.start(name).fleet.servers[name]
    assert await trio.to_thread.run_sync(lambda: refused.wait_exit(within_s=60)) == 1
    assert "still writes stored format 5" in refused.log_text() and UPGRADE_PATHS in refused.log_text()
    fleet.kill(name)
    builds[name] = {"build": release}
    if not is_new:
        cluster.start(name)
    await check_contents(cluster, 5, "")
    assert [read_store_format(cluster.store(each)) for each in builds if each != "n4"] == [5, 5, 5]
    assert (await get(fleet["n1"], "/jsz")).json()["meta_cluster"]["cluster_size"] == 3


@pytest.mark.parametrize("settings", ["", "fleet { console { require_login: true } }"])
def test_command_refuses_a_cluster_until_it_is_finalized(host, tmp_path, release, settings):
    unpack("cluster", tmp_path, 5)
    (tmp_path / "local").mkdir()
    (tmp_path / "local/own.conf").write_text(f"accounts {{ APP {{ jetstream: enabled }} }}\n{settings}")
    upgrade = ("--to", installed_build() / "bin/natsfleet")
    with plain_cluster(tmp_path, release, release / "source/deploy/cluster/run"):
        refusal = roll(tmp_path, *upgrade, fails=True)
        assert "still writes stored format 5" in refusal and UPGRADE_PATHS in refusal
        assert running_builds(tmp_path) == [release.resolve()] * 3
        assert "finalized at format 12" in roll(tmp_path, "--finalize")
        assert "replaced 3 nodes" in roll(tmp_path, *upgrade)


def test_cluster_without_streams_needs_no_finalizing(host, tmp_path, release):
    with plain_cluster(tmp_path, release, release / "source/deploy/cluster/run"):
        assert "replaced 3 nodes" in roll(tmp_path, "--to", installed_build() / "bin/natsfleet")


class Setup(NamedTuple):
    """`settings` are added to the configuration, and `client` has the options of `nats.connect` that pass them."""

    overrides: tuple = ()
    variables: dict | None = None
    settings: str = ""
    client: dict | None = None


def tls_block(*options):
    files = ('cert_file: "local/server.pem"', 'key_file: "local/server.key"', 'ca_file: "local/ca.pem"')
    return f"tls {{ {', '.join((*files, *options))} }}\n"


CALLOUT = f"""authorization {{
  users: [{{ user: app, password: secret }}]
  auth_callout {{ issuer: {public_key(generate(KeyKind.ACCOUNT, entropy=bytes(32)))}, auth_users: [app] }}
}}
"""
SETUPS = {
    "plain": Setup(),
    "token": Setup(variables={"NATS_TOKEN": "secret"}, client={"token": "secret"}),
    "tls": Setup(settings=tls_block()),
    "operator": Setup(overrides=("operator",)),
    "roles": Setup(overrides=("roles",)),
    "verify_and_map": Setup(
        settings=tls_block("verify_and_map: true") + 'authorization { users: [{ user: "CN=app" }] }\n'
    ),
    "handshake_first": Setup(settings=tls_block("handshake_first: true"), client={"tls_handshake_first": True}),
    "callout": Setup(settings=CALLOUT, client={"user": "app", "password": "secret"}),
}


@pytest.mark.parametrize("name", SETUPS)
def test_compose_cluster_upgrades_from_an_updated_checkout_and_rolls_back(project, release, name):
    setup, source, local = SETUPS[name], project.folder / "release", project.folder / "local"
    shutil.copytree(release / "source", source, ignore=shutil.ignore_patterns("tests", "docs", "dist"))
    project.check_out(source)
    files = ["docker-compose.yml", *(f"deploy/compose/{each}.yml" for each in setup.overrides)]
    client = dict(setup.client or {})
    (local / "own.conf").write_text(setup.settings)
    if "tls" in setup.settings:
        authority = CertificateAuthority(local)
        authority.issue("server", dns=["nats.test"]).key_file.chmod(0o644)
        (local / "ca.pem").write_bytes(authority.ca_file.read_bytes())
        client |= {"tls": authority.client_context(authority.issue("app", subject=[("CN", "app")]))}
        client |= {"tls_hostname": "nats.test"}
    variables = {"COMPOSE_FILE": ":".join(files)} | (setup.variables or {})
    (project.folder / ".env").write_text("".join(f"{key}={value}\n" for key, value in variables.items()))
    project.run("docker", "tag", project.own_tag("natsfleet"), project.own_tag("natsfleet:next"))
    project.add_release("natsfleet", release, source)
    project.up()
    if name == "operator":
        client["user_credentials"] = str(shutil.copy(project.volume("secrets") / "app.creds", project.folder))

    def describe_build():
        return project.containers["n1"].execute("natsfleet", "version", "--json").stdout

    def upgrade_and_roll_back():
        released_build = describe_build()
        project.check_out()
        print(output := project.rolling_upgrade("--to=natsfleet:next"))
        assert "replaced 3 nodes" in output and "may not restore" not in output
        project.assert_up_changes_nothing()
        print(project.rolling_upgrade("--rollback"))
        assert describe_build() == released_build
        project.assert_up_changes_nothing()
        project.check_out(source)
        project.assert_up_changes_nothing()

    run_under_load(upgrade_and_roll_back, has_edge=False, **client)


def test_node_of_a_release_that_requires_a_login_upgrades_and_rolls_back(single_node, release):
    project = single_node
    (project.folder / "local/own.conf").write_text("fleet { console { require_login: true } }")
    project.run("docker", "tag", "natsfleet", "natsfleet:next")
    project.add_release("natsfleet", release, release / "source")
    project.up()
    for flag in ("--to=natsfleet:next", "--rollback"):
        assert get_page(8222, "/varz").status == 401
        assert "replaced 1 node" in project.rolling_upgrade(flag, "--timeout=60")


def test_cluster_of_a_release_gets_its_route_password(host, tmp_path, release):
    add_route_password(tmp_path, build=release, configs=release / "source/deploy/configs")
