"""What monitoring says about consumers, accounts and the meta group."""

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient, jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server

OURS = ServerKind.NATSFLEET


async def test_every_replica_reports_a_missing_consumer(tmp_path):
    async with jetstream_cluster(tmp_path, more='http: "127.0.0.1:-1"') as cluster, cluster.client("n1") as js:
        await js.create_stream("JOBS", num_replicas=3)
        await js.create_consumer("JOBS", "worker")
        for server in cluster.servers.values():

            async def status(consumer, server=server):
                return (await get(server, f"/healthz?account=$G&stream=JOBS&consumer={consumer}")).status

            async def is_healthy():
                return await status("worker") == 200

            await eventually(is_healthy)
            assert await status("deleted") == 404
            jsz = (await get(server, "/jsz?accounts=1")).json()
            assert jsz["account_details"][0]["ha_assets"] == 1

        # A node that has joined late may have got all earlier entries in a snapshot.
        await js.create_stream("LATER")
        for server in cluster.servers.values():

            async def count_pending_entries(server=server):
                return (await get(server, "/jsz")).json()["meta_cluster"]["snapshot"]["pending_entries"]

            await eventually(count_pending_entries)


async def test_account_info_omits_the_consumers_of_mirrors(tmp_path):
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream("ORIGIN", num_replicas=3)
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "ORIGIN"}, num_replicas=3)
        await js.create_consumer("ORIGIN", "own")
        await js.wait_for_stream_interest("ORIGIN.a")
        await js.publish("ORIGIN.a")
        await js.wait_for_messages("COPY", 1)
        assert (await js.api("INFO"))["consumers"] == 1


async def test_why_stall_names_max_ack_pending_between_pulls():
    async with running_server(OURS, config=JETSTREAM, monitoring=True) as server, jetstream_client(server) as js:
        await js.create_stream("JOBS")
        await js.create_consumer("JOBS", "worker", max_ack_pending=1)
        for _ in range(2):
            await js.publish("JOBS.a")
        await js.pull("JOBS", "worker")
        await js.next_delivery()
        assert "max_ack_pending is reached" in (await get(server, "/why/stall?stream=JOBS")).json()["sentence"]


async def test_jwt_account_has_one_id_in_metrics_and_two_names_in_why(dial):
    operator, system, shop, user = Issuer("operator"), Issuer("account"), Issuer("account"), Issuer("user")
    limits = {"disk_storage": 1 << 60, "mem_storage": -1, "streams": -1, "consumer": -1}
    jwts = {Issuer("account"): "TWIN", Issuer("account"): "TWIN", system: "SYS"}
    jwts = {account: account_jwt(account, operator, name=name) for account, name in jwts.items()}
    jwts[shop] = account_jwt(shop, operator, name="SHOP", limits=limits)
    config = JETSTREAM + operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    async with running_server(OURS, config=config, monitoring=True) as server:
        client = await dial(server)
        await client.connect(jwt=user_jwt(user, shop), sig=user.sign(client.info["nonce"]), headers=True)
        await (await JetStreamClient(client).open()).create_stream("ORDERS")

        metrics = (await get(server, "/metrics")).text
        assert f'natsfleet_account_connections{{account="SHOP",account_id="{shop.public}"}} 1' in metrics
        assert (
            f'natsfleet_stream_messages{{account="{shop.public}",account_id="{shop.public}",stream="ORDERS"}}'
            in metrics
        )
        assert all("account_id=" in line for line in metrics.splitlines() if '{account="' in line)
        for page in ("stall?stream=ORDERS", "quorum?stream=ORDERS", "delivery?subject=a"):
            statuses = [(await get(server, f"/why/{page}&account={name}")).status for name in ("SHOP", shop.public)]
            assert statuses == [200, 200]
            assert "several accounts are named 'TWIN'" in (await get(server, f"/why/{page}&account=TWIN")).text
        assert f"JetStream storage limit of account [{shop.public}] is {1 << 60} bytes" in server.log_text()


async def test_unreplicated_stream_is_reported_only_by_its_node(server_kind, tmp_path):
    async with (
        jetstream_cluster(tmp_path, kind=server_kind, more='http: "127.0.0.1:-1"') as cluster,
        cluster.client("n1") as js,
    ):
        host = (await js.create_stream("JOBS"))["cluster"]["leader"]
        await js.create_consumer("JOBS", "worker")
        filters = ("account=$G&stream=JOBS", "account=$G&stream=JOBS&consumer=worker", "account=$G&stream=NONE")
        filters += ("account=NONE", "stream=JOBS", "js-enabled-only=true", "js-server-only=true", "js-meta-only=true")
        for name, server in cluster.servers.items():
            here = 200 if name == host else 404

            async def answers_as_expected(server=server, here=here):
                print(statuses := [(await get(server, f"/healthz?{each}")).status for each in filters])
                return statuses == [here, here, 404, 404, 400, 200, 200, 200]

            await eventually(answers_as_expected, within_s=30)
        [account] = (await get(cluster.servers[host], "/jsz?consumers=true&raft=true")).json()["account_details"]
        [stream] = account["stream_detail"]
        assert stream["stream_raft_group"].startswith("S-R1F-") and stream["cluster"]["leader"] == host
