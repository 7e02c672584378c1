"""`fleet { streams }` and `fleet { buckets }` on running nodes. The unit tests have the rules for each field."""

from __future__ import annotations

import os
import signal

import pytest
import trio

from tests.kit.console import problems, until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, RECOVERY_S, JetStreamCluster
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind, expect_start_failure, find_natsfleet
from tests.kit.tenants import OPERATOR, full_resolver, log_in_to_jetstream, log_in_to_system, memory_resolver, push
from tests.kit.tools import Tool

KIND = "DeclarationNotApplied"
DAY_NS = 86_400 * 10**9
JETSTREAM_LIMITS = dict.fromkeys(("mem_storage", "disk_storage", "streams", "consumer"), -1)
EDGE_DECLARATIONS = """
fleet {
  streams { EVENTS { account: "$G", subjects: ["events.{{domain()}}.>"], max_age: 7d } }
  buckets { settings { account: "$G", mirror { name: settings, domain: hub } } }
}
"""


def declare(streams):
    return f"\nfleet {{ streams {{ {streams} }} }}\n"


def redeclare(server, streams):
    """Replace the line that `declare` has written, or add one, and reload."""
    lines = [line for line in server.config_path.read_text().splitlines() if not line.startswith("fleet { streams")]
    server.config_path.write_text("\n".join(lines) + declare(streams))
    server.signal(signal.SIGHUP)


async def read_config(js, stream):
    return (await js.try_api(f"STREAM.INFO.{stream}")).get("config", {})


async def until_config(js, stream, **expected):
    async def matches():
        config = await read_config(js, stream)
        return config and config.items() >= expected.items() and config

    return await eventually(matches, within_s=RECOVERY_S, what=f"{stream} to have {expected}")


async def until_no_problem(server):
    async def is_gone():
        return not await problems(server, KIND)

    await eventually(is_gone, within_s=RECOVERY_S)


def count_logged(fleet, text):
    return sum(server.log_text().count(text) for server in fleet.servers.values())


async def test_node_creates_at_its_start_and_updates_only_what_a_reload_changes(fleet, login):
    fleet.start("n1", fleet.jetstream("n1") + declare('S { subjects: ["s.>"], max_age: 1d }'), monitoring=True)
    watcher = await login(server := fleet["n1"])
    async with jetstream_client(server) as js:
        assert (await js.publish("s.a"))["seq"] == 1, "the stream exists when the node is ready"
        await js.api("STREAM.UPDATE.S", **await read_config(js, "S") | {"description": "mine", "metadata": {"a": "b"}})
        await watcher.subscribe("$JS.EVENT.ADVISORY.STREAM.>")
        await watcher.ping_pong()
        redeclare(server, 'S { subjects: ["s.>"], max_age: "24h" }, MARKER {}')
        assert (await watcher.expect_message()).subject == "$JS.EVENT.ADVISORY.STREAM.CREATED.MARKER"
        redeclare(server, "S { max_age: 2d }")
        assert (await watcher.expect_message()).subject == "$JS.EVENT.ADVISORY.STREAM.UPDATED.S"
        config = await until_config(js, "S", max_age=2 * DAY_NS, description="mine", subjects=["s.>"])
        assert config["metadata"]["a"] == "b"
        redeclare(server, "LAST {}")
        assert (await watcher.expect_message()).subject == "$JS.EVENT.ADVISORY.STREAM.CREATED.LAST"
        assert (await js.api("STREAM.NAMES"))["streams"] == ["LAST", "MARKER", "S"]
        assert (await js.state("S"))["messages"] == 1


async def test_restart_changes_nothing_but_brings_a_memory_stream_back(fleet):
    fleet.start("n1", fleet.jetstream("n1") + declare("S { max_msgs: 5 }, M { storage: memory }"))
    async with jetstream_client(fleet["n1"]) as js:
        await js.publish("S")
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        await until_config(js, "M", storage="memory")
        assert (await js.state("S"))["messages"] == 1
    assert "declared stream '$G > S'" not in fleet["n1"].log_text()


async def test_first_declaration_may_come_with_a_reload_and_survives_a_restart_of_the_role(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    redeclare(server := fleet["n1"], "M { storage: memory }")
    await eventually(lambda: count_logged(fleet, "created the declared stream '$G > M'") == 1)
    os.kill(server.role_pid("nf-jetstream"), signal.SIGKILL)
    await eventually(lambda: count_logged(fleet, "created the declared stream '$G > M'") == 2, within_s=RECOVERY_S)


async def test_change_that_would_remove_messages_is_a_problem_until_the_operator_makes_it(fleet):
    fleet.start("n1", fleet.jetstream("n1") + declare("S { max_msgs: 5 }"), monitoring=True)
    async with jetstream_client(server := fleet["n1"]) as js:
        for _ in range(5):
            await js.publish("S")
        redeclare(server, "S { max_msgs: 2, description: new }, OTHER {}")
        problem = await until_problem(server, KIND)
        assert (problem["account"], problem["stream"]) == ("$G", "S")
        assert "lowers max_msgs from 5 to 2" in problem["cause"] and "nats stream edit" in problem["cause"]
        assert f'kind="{KIND}",stream="S"}} 1' in (await get(server, "/metrics")).text
        await until_config(js, "OTHER")
        config = await read_config(js, "S")
        assert (config["max_msgs"], "description" in config, (await js.state("S"))["messages"]) == (5, False, 5)
        await js.api("STREAM.UPDATE.S", **config | {"max_msgs": 2})
        await until_config(js, "S", description="new")
    await until_no_problem(server)
    assert count_logged(fleet, "lowers max_msgs from 5 to 2") == 1


async def test_declaration_is_applied_to_a_stream_that_a_restore_has_replaced(fleet, tmp_path):
    fleet.start("n1", fleet.jetstream("n1") + declare("S { subjects: [a], max_msgs: 10 }"))
    server = fleet["n1"]

    async def run_tool(*arguments):
        await trio.run_process(
            [find_natsfleet(), *arguments, tmp_path / "backup", "-s", f"127.0.0.1:{server.client_port}"]
        )

    async with jetstream_client(server) as js:
        await until_config(js, "S", max_msgs=10)
        await run_tool("backup")
        redeclare(server, "S { subjects: [a, b], max_msgs: 1000 }")
        await until_config(js, "S", max_msgs=1000)
        await run_tool("restore", "--replace")
        await eventually(lambda: count_logged(fleet, "has updated the declared stream") == 2)
        await until_config(js, "S", max_msgs=1000, subjects=["a", "b"])


async def test_refusal_of_the_api_is_retried_and_ends_with_its_declaration(fleet):
    fleet.start("n1", fleet.jetstream("n1"), monitoring=True)
    async with jetstream_client(server := fleet["n1"]) as js:
        await js.create_stream("TAKEN")
        redeclare(server, "S { subjects: [TAKEN.a] }")
        assert "subjects overlap with an existing stream" in (await until_problem(server, KIND))["cause"]
        await js.api("STREAM.DELETE.TAKEN")
        await until_config(js, "S", subjects=["TAKEN.a"])
        await until_no_problem(server)
        redeclare(server, "S { storage: memory }")
        assert "can not change storage type" in (await until_problem(server, KIND))["cause"]
        redeclare(server, "")
        await until_no_problem(server)


async def test_invalid_declaration_fails_the_check_the_start_and_a_reload(fleet):
    bad, message = "S {\nmax_mesgs: 1 }", 'stream "S": unknown field "max_mesgs"'
    for args in (["-t"], []):
        code, output = expect_start_failure(
            ServerKind.NATSFLEET, config=fleet.jetstream("n1") + declare(bad), args=args
        )
        assert code == 1 and f"server.conf:6:1: {message}" in output, output
    fleet.start("n1", fleet.jetstream("n1") + declare("S {}"), monitoring=True)
    redeclare(fleet["n1"], bad)
    await until_problem(fleet["n1"], "ReloadRejected")
    assert message in fleet["n1"].log_text()


def test_declaration_is_not_dropped_to_make_two_fleet_blocks_valid(fleet):
    config = fleet.jetstream("n1") + declare("S { max_age: 1d }") + declare("S { duplicate_window: 2d }")
    code, output = expect_start_failure(ServerKind.NATSFLEET, config=config, args=["-t"])
    assert code == 1 and "duplicates window can not be larger then max age" in output, output


async def elect(cluster, name):
    async def leads():
        async with cluster.client(name, "sys") as system:
            await system.try_api("META.LEADER.STEPDOWN", placement={"preferred": name})
        return (await get(cluster.fleet[name], "/jsz")).json()["meta_cluster"].get("leader") == name

    await eventually(leads, within_s=RECOVERY_S, what=f"{name} to lead the meta group")


async def test_cluster_applies_a_rolling_change_once_whoever_leads(fleet):
    old, new = (f"S {{ num_replicas: 3, description: {text} }}" for text in ("old", "new"))
    cluster = JetStreamCluster(fleet).start("n1", "n2", more=declare(old))
    await cluster.start("n3", more=declare(old)).wait_healthy()
    async with cluster.client() as js:
        await until_config(js, "S", num_replicas=3, description="old")
        redeclare(fleet["n1"], new)
        assert "n1 differ from those of n2, n3" in (await until_problem(fleet["n1"], KIND))["cause"]
        for name in ("n1", "n2"):
            await elect(cluster, name)
        redeclare(fleet["n2"], new)
        await cluster.wait_for_log("n2", "n2 differ from those of n3")
        for name in ("n3", "n1"):
            await elect(cluster, name)
        assert (await read_config(js, "S"))["description"] == "old"
        redeclare(fleet["n3"], new)
        await until_config(js, "S", description="new")
        await until_no_problem(fleet["n1"])

        # A node that returns with the earlier file does not undo the change, even as the leader.
        await cluster.stop("n3")
        await cluster.start("n3", more=declare(old)).wait_healthy()
        await elect(cluster, "n3")
        await cluster.wait_for_log("n3", "n3 differ from those of n1, n2")
        assert (await read_config(js, "S"))["description"] == "new"
    assert count_logged(fleet, "updated the declared stream") == 1


async def test_replicated_stream_is_created_once_enough_nodes_have_joined(fleet):
    streams = declare("S { num_replicas: 3 }")
    cluster = JetStreamCluster(fleet)
    del cluster.routes["n3"]
    cluster.start(more=streams)
    assert "The JetStream API answers" in (await until_problem(fleet["n1"], KIND))["cause"]
    cluster.routes |= fleet.addresses("n3")
    await cluster.start("n3", more=streams)
    async with cluster.client() as js:
        await until_config(js, "S", num_replicas=3)
    await until_no_problem(fleet["n1"])
    assert count_logged(fleet, "created the declared stream") == 1


@pytest.mark.parametrize("resolver", [memory_resolver, full_resolver])
async def test_operator_mode_cluster_needs_no_client_of_the_account(fleet, dial, resolver):
    account = Issuer("account")
    config = resolver({account: account_jwt(account, OPERATOR, limits=JETSTREAM_LIMITS)})
    routes = fleet.addresses("n1", "n2", "n3")
    urls = ", ".join(f'"nats://{address}"' for address in routes.values())
    for name, address in routes.items():
        cluster = f"cluster {{ name: C, {fleet.listen(address)}, routes: [{urls}] }}"
        streams = declare(f"S {{ account: {account.public}, num_replicas: 3 }}")
        fleet.start(name, config + fleet.jetstream(name) + cluster + streams)
    await eventually(lambda: count_logged(fleet, "created the declared stream"), within_s=RECOVERY_S)
    js = await log_in_to_jetstream(await dial(fleet["n1"]), account)
    await js.wait_for_stream_interest("S")
    assert (await js.publish("S"))["seq"] == 1


async def test_operator_mode_waits_for_the_account_and_its_limits(fleet, dial):
    account = Issuer("account")
    streams = declare(f"S {{ account: {account.public} }}")
    fleet.start("n1", full_resolver({}) + fleet.jetstream("n1") + streams, monitoring=True)
    assert "account is not known" in (await until_problem(fleet["n1"], KIND))["cause"]
    system = await log_in_to_system(await dial(fleet["n1"]))
    await system.request("$SYS.REQ.CLAIMS.UPDATE", account_jwt(account, OPERATOR).encode())
    await eventually(lambda: count_logged(fleet, "The account has no JetStream"), within_s=RECOVERY_S)
    await push(system, account, limits=JETSTREAM_LIMITS)
    await until_no_problem(fleet["n1"])
    await until_config(await log_in_to_jetstream(await dial(fleet["n1"]), account), "S")


async def test_leafnode_that_extends_its_hub_creates_no_stream_of_its_own(fleet):
    (port,) = free_ports(1)
    remotes = ", ".join(
        f'{{url: "nats://{each}:{each}@127.0.0.1:{port}", account: {each.upper()}}}' for each in ("app", "sys")
    )
    leaf = fleet.jetstream("leaf", "extension_hint: will_extend") + f"leafnodes {{ remotes: [{remotes}] }}"
    fleet.start("leaf", ACCOUNTS + leaf + declare("S {}"))
    await eventually(lambda: count_logged(fleet, "S'. JetStream is waiting for the hub"), within_s=RECOVERY_S)
    fleet.start("hub", ACCOUNTS + fleet.jetstream("hub") + f'leafnodes {{ listen: "127.0.0.1:{port}" }}')
    await eventually(lambda: count_logged(fleet, "Another server runs JetStream"), within_s=RECOVERY_S)
    assert not count_logged(fleet, "created the declared stream")


async def test_site_starts_without_its_hub_and_catches_up_in_both_directions(fleet):
    (port,) = free_ports(1)
    remotes = f'\nleafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{port}" }}] }}'
    fleet.start("shop", fleet.jetstream("shop", "domain: shop") + EDGE_DECLARATIONS + remotes)
    async with jetstream_client(fleet["shop"]) as site:
        assert (await site.publish("events.shop.door"))["stream"] == "EVENTS"
        assert (await site.state("KV_settings"))["messages"] == 0
        declared = "fleet { streams { ALL { sources: [{ name: EVENTS, domain: shop }] } }, buckets { settings {} } }"
        fleet.start(
            "hub", fleet.jetstream("hub", "domain: hub") + f'leafnodes {{ listen: "127.0.0.1:{port}" }}\n{declared}'
        )
        async with jetstream_client(fleet["hub"]) as hub:
            await hub.publish("$KV.settings.colour", b"blue")
            await hub.wait_for_messages("ALL", 1, within_s=RECOVERY_S)
        await site.wait_for_messages("KV_settings", 1, within_s=RECOVERY_S)


async def test_site_with_accounts_of_its_own_starts_with_declarations_for_the_global_account(fleet):
    fleet.start("shop", ACCOUNTS + fleet.jetstream("shop", "domain: shop") + EDGE_DECLARATIONS, monitoring=True)
    server = fleet["shop"]
    assert "The account has no JetStream" in (await until_problem(server, KIND))["cause"]
    override = "\nfleet { streams { EVENTS { account: APP } }, buckets { settings: false } }"
    server.config_path.write_text(server.config_path.read_text() + override)
    server.signal(signal.SIGHUP)
    async with jetstream_client(server) as js:
        await until_config(js, "EVENTS", subjects=["events.shop.>"])
    await until_no_problem(server)


async def test_buckets_are_like_those_of_the_cli_and_adopt_them_without_an_update(fleet, tmp_path):
    buckets = "plain { history: 3, ttl: 1d }, settings { mirror { name: settings, domain: hub } }"
    fleet.start("declared", fleet.jetstream("declared") + f"fleet {{ buckets {{ {buckets} }} }}")
    fleet.start("cli", fleet.jetstream("cli"))
    nats = Tool("nats", home=tmp_path, base_args=["--server", f"127.0.0.1:{fleet['cli'].client_port}"])
    await nats.run("kv", "add", "plain", "--history=3", "--ttl=24h")
    await nats.run("kv", "add", "settings", "--mirror=settings", "--mirror-domain=hub")
    async with jetstream_client(fleet["declared"]) as declared, jetstream_client(fleet["cli"]) as cli:
        assert await until_config(declared, "KV_plain") == await read_config(cli, "KV_plain")
        # A mirror takes no publishes, so it keeps the API's default, which is no duplicate window.
        window = {"duplicate_window": 120 * 10**9}
        assert await until_config(declared, "KV_settings") | window == await read_config(cli, "KV_settings")
    fleet.reload("cli", f"server_name: cli\n{fleet.jetstream('cli')}fleet {{ buckets {{ {buckets}, last {{}} }} }}")
    await eventually(lambda: count_logged(fleet, "created the declared stream '$G > KV_last'"))
    assert not count_logged(fleet, "updated the declared stream") and not count_logged(fleet, "has not applied")
