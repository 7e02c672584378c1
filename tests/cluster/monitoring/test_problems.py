"""Problems that a node can tell within seconds. `make faults` has the drills that take minutes, with their alerts."""

import os
import signal
import ssl

import pytest
import trio

from tests.kit.console import problems, until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.tools import Tool

ACCOUNTS = """accounts {
  APP { jetstream { max_file: 100KB }, limits { max_connections: 1 }, users: [{user: app, password: app}] }
}
"""


async def test_refusals_and_losses_name_their_cause_and_their_object(fleet, dial):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"), monitoring=True)
    async with jetstream_client(server := fleet["n1"], "app") as js:
        await js.create_stream("FULL", max_msgs=1, discard="new")
        await js.create_stream("JOBS", max_msgs=2)
        await js.create_consumer("JOBS", "dead")
        await js.create_consumer("JOBS", "failing", max_deliver=1, filter_subject="JOBS.last")
        await js.expect_api_error("STREAM.INFO.MISSING", 10059)
        await js.publish("FULL.a", b"", "Nats-Expected-Last-Sequence: 7")
        assert await problems(server) == []
        for subject in ("FULL.a", "FULL.a", "FULL.a", "JOBS.a", "JOBS.a", "JOBS.a", "JOBS.a", "JOBS.last"):
            await js.publish(subject)
        await js.pull("JOBS", "failing")
        await js.ack(await js.next_delivery(), b"-NAK")
        await js.pull("JOBS", "failing")
        await js.send("JOBS.a", bytes(200_000))
        await (await dial(server)).send_connect(user="app", **{"pass": "app"})
        expected = {
            ("PublishesRefused", "stream_full", "Stream APP > FULL refuses publishes"),
            ("PublishesRefused", "account_storage", "Stream APP > JOBS refuses publishes"),
            ("ConsumerLostMessages", "overtaken", "Consumer APP > JOBS > dead has lost messages to retention"),
            ("MessagesGivenUp", "given_up", "Consumer APP > JOBS > failing has given up messages"),
            ("ConnectionsRefused", "account_connections", "Account APP refuses connections"),
            ("LimitNear", "max_msgs", "Stream APP > FULL has reached its max_msgs"),
        }

        async def names_all():
            return {(each["kind"], each["reason"], each["title"]) for each in await problems(server)} == expected

        await eventually(names_all, within_s=30)
        metrics = (await get(server, "/metrics")).text
    assert 'natsfleet_harm_total{account="APP",account_id="APP",cause="stream_full",stream="FULL"} 2.0' in metrics
    assert (
        'natsfleet_harm_total{account="APP",account_id="APP",cause="overtaken",consumer="dead",stream="JOBS"} 3'
        in metrics
    )
    assert (
        'natsfleet_problem{account="APP",account_id="APP",kind="ConnectionsRefused",reason="account_connections"} 1'
        in metrics
    )


async def test_source_that_resumes_after_removed_messages_counts_them(fleet):
    cluster = JetStreamCluster(fleet)
    for name in cluster.names:
        cluster.start(name, more=f"server_tags: [{name}]")
    await cluster.seed(max_msgs=20, placement={"tags": ["n1"]})
    async with cluster.client() as js:
        await js.api("STREAM.CREATE.COPY", name="COPY", sources=[{"name": "ORDERS"}], placement={"tags": ["n3"]})
        await js.wait_for_messages("COPY", 20)
        await cluster.stop("n3")
        for _ in range(30):
            await js.publish("ORDERS.new")
        await cluster.start("n3", more="server_tags: [n3]").wait_healthy()
        await js.wait_for_messages("COPY", 40)
    assert (
        ": 10 in the last five minutes" in (await until_problem(fleet["n1"], "MessagesDropped", within_s=20))["cause"]
    )


async def test_rejected_reload_is_a_problem_until_one_succeeds(fleet):
    fleet.start("n1", "", monitoring=True)
    server = fleet["n1"]
    fleet.reload("n1", "server_name: n1\nno_such_option: 1")
    assert "server.conf:4:" in (await until_problem(server, "ReloadRejected"))["cause"]
    fleet.reload("n1", "server_name: n1\nfleet { expected_leafnodes: [shop] }")
    assert (await until_problem(server, "LeafnodeMissing"))["leafnode"] == "shop"
    assert await problems(server, "ReloadRejected") == []


async def test_role_that_exits_right_after_the_start_is_a_problem(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"), monitoring=True)
    server = fleet["n1"]
    assert await problems(server, "RoleRestarted") == []
    os.kill(server.role_pid("nf-jetstream"), signal.SIGKILL)
    await until_problem(server, "RoleRestarted")


async def test_links_that_never_came_up_name_their_cause(fleet):
    own, west, leaf = fleet.addresses("own", "west", "leaf").values()
    gateway = f'gateway {{ name: east, listen: "{own}", gateways: [{{name: west, url: "nats://{west}"}}] }}'
    fleet.start("n1", gateway, monitoring=True)
    fleet.start("loop", f'leafnodes {{ listen: "{leaf}", remotes: [{{ url: "nats://{leaf}" }}] }}', monitoring=True)
    assert (await until_problem(fleet["n1"], "GatewayDown"))["reason"] == "west"

    async def names_the_loop():
        return any("same cluster name" in each["cause"] for each in await problems(fleet["loop"], "HubUnreachable"))

    await eventually(names_the_loop, within_s=30)


async def test_probes_of_a_tls_port_are_no_problem_but_failing_handshakes_are(fleet):
    fleet.start("n1", fleet.tls("n1"), monitoring=True)
    server = fleet["n1"]
    for _ in range(20):
        async with raw_client(server):
            pass
    await eventually(lambda: server.log_text().count("TLS handshake error") == 20)
    assert await problems(server) == []
    for _ in range(10):
        with pytest.raises(trio.BrokenResourceError):
            async with raw_client(server, tls=ssl.create_default_context()):
                pass
    assert (await until_problem(server, "ConnectionsClosed"))["reason"] == "tls_handshake"


async def test_status_answers_while_a_node_hangs_and_a_stop_is_not_critical(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start("n1", more=f'fleet {{ data_dir: "{tmp_path}/data" }}').start("n2")
    await cluster.start("n3", more="server_tags: [third]").seed(placement={"tags": ["third"]})
    await cluster.stop("n3")
    async with cluster.client() as js:
        await js.expect_api_error("CONSUMER.CREATE.ORDERS.C", 10023, stream_name="ORDERS", config={"name": "C"})

    async def is_counted():
        return any(['cause="no_leader"' in (await get(fleet[name], "/metrics")).text for name in ("n1", "n2")])

    await eventually(is_counted)
    await until_problem(fleet["n1"], "NodeRestarting")
    assert (await get(fleet["n1"], "/problems")).json()["status"] == "warning"
    await cluster.start("n3").wait_healthy()
    for pid in fleet["n2"].descendants():
        os.kill(pid, signal.SIGSTOP)

    async def names_the_node():
        return "Node n2 is" in (await Tool("natsfleet", home=tmp_path).run("status", f"{tmp_path}/data")).text

    await eventually(names_the_node, within_s=30)
