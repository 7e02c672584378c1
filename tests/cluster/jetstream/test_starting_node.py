"""A node that restarts takes clients only once it knows where the cluster's streams are."""

from services.shared.cluster.links import handshake_io
from tests.kit.deployments import ROUTE_HASH, ROUTE_PASSWORD
from tests.kit.eventually import eventually, pace
from tests.simulator.scenarios import SimulatedCluster, simulated, simulated_cluster

BCRYPT_S = 0.8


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
