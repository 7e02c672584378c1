"""A node that restarts takes clients only once it knows where the cluster's streams are."""

from natsfleet.shared.cluster.links import handshake_io
from natsfleet.shared.engine.operations import META
from tests.kit.deployments import ROUTE_HASH, ROUTE_PASSWORD
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.simulator.machines import MACHINES
from tests.simulator.scenarios import SimulatedCluster, simulated, simulated_cluster

BCRYPT_S = 0.8
SLOW_DISK_NS = 30_000_000
"""A new node needs up to about 50 fsyncs before it votes, and a creation waits 3 s for that."""


async def check_first_clients():
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("ORDERS", num_replicas=3)
        await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
        for _ in range(3):
            await cluster.stop("n2")
            cluster.start("n2")
            await eventually(lambda: cluster.fleet["n2"].is_ready, poll_s=0.0002)
            async with cluster.client("n2") as js:
                response = await js.request("ORDERS.new", b"order")
            assert response.header == b"" and response.json()["stream"] == "ORDERS"


@simulated
async def test_first_client_of_a_restarted_node_reaches_a_stream_that_another_leads():
    await check_first_clients()


@simulated
async def test_first_client_waits_for_slow_checks_of_a_hashed_route_password(monkeypatch):
    def cluster_block(cluster, name):
        urls = ", ".join(f'"nats://route:{ROUTE_PASSWORD}@{address}"' for address in cluster.routes.values())
        login = f'authorization {{ user: route, password: "{ROUTE_HASH}" }}'
        return f'cluster {{ name: C, listen: "{cluster.routes[name]}", routes: [{urls}], {login} }}\n'

    async def check_slowly(check, **_):
        await pace(BCRYPT_S, why="a hash of a high cost takes this long")
        return check.password == ROUTE_PASSWORD

    monkeypatch.setattr(SimulatedCluster, "_cluster_block", cluster_block)
    monkeypatch.setattr(handshake_io, "run_password_check", check_slowly)
    await check_first_clients()


@simulated
async def test_first_stream_of_a_new_cluster_survives_the_loss_of_the_founder(monkeypatch):
    async def start_two_nodes(cluster):
        await cluster.kill("n3")
        await JetStreamCluster.wait_ready(cluster)

    monkeypatch.setattr(SimulatedCluster, "wait_ready", start_two_nodes)
    async with simulated_cluster() as cluster:
        (founder,) = (name for name in ("n1", "n2") if cluster.fleet[name].jetstream.leaders.is_leader(META))
        MACHINES.set_disk_latency(cluster.fleet.nodes["n3"].machine.number, SLOW_DISK_NS)
        cluster.start("n3")
        async with cluster.client(founder) as js:
            config = {"name": "S", "subjects": ["S.>"], "num_replicas": 3}
            await eventually(lambda: js.try_api("STREAM.CREATE.S", **config), poll_s=0.001)
            assert (await js.publish("S.a"))["seq"] == 1
        await cluster.kill(founder)
        async with cluster.client(min(cluster.fleet.servers)) as js:
            await js.wait_for_messages("S", 1)
            await js.create_stream_when_ready("LATER")
