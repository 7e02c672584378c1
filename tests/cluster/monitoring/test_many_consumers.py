"""The monitoring responses are complete for streams and consumers that take several batches or pages."""

import gzip
import json

from natsfleet.shared.process.batches import BATCH_SIZE, PAGE_SIZE
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.monitoring import get

NAMES = [f"C{number:04}" for number in range(2 * PAGE_SIZE + 1)]
CONFIG = """
http: "127.0.0.1:-1"
accounts { A { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
no_auth_user: app
"""


def get_stream(jsz):
    (stream,) = (stream for account in jsz["account_details"] for stream in account.get("stream_detail", ()))
    return stream


async def test_every_page_of_consumers_is_reported(tmp_path):
    async with jetstream_cluster(tmp_path, more=CONFIG) as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        for name in NAMES:
            config = {"durable_name": name, "ack_policy": "explicit", "filter_subject": f"S.{name}"}
            await js.send(
                f"$JS.API.CONSUMER.CREATE.S.{name}", json.dumps({"stream_name": "S", "config": config}).encode()
            )
        for _ in NAMES:
            assert "error" not in (await js.client.expect_message(within_s=60)).json()
        pending = {NAMES[-1]: 3, NAMES[0]: 2, NAMES[PAGE_SIZE]: 1}
        for name, count in pending.items():
            for _ in range(count):
                await js.publish(f"S.{name}")

        for server in cluster.servers.values():

            async def lists_all(server=server):
                stream = get_stream((await get(server, "/jsz?consumers=true&raft=true")).json())
                lists = stream["consumer_detail"], stream["consumer_raft_groups"]
                return all([each["name"] for each in listed] == NAMES for listed in lists)

            await eventually(lists_all)

        leader = cluster.servers["n1"]
        assert len((await get(leader, "/why/stall?account=A&stream=S")).json()["consumers"]) == len(NAMES)
        prefix = f"$SYS.REQ.SERVER.{(await get(leader, '/varz')).json()['server_id']}"
        async with jetstream_client(leader, "sys") as system:
            options = {"account": "A", "stream": "S", "consumer_order": "num_pending", "offset": 1, "limit": 2}
            rows = (await system.request(f"{prefix}.STREAMZ", json.dumps(options).encode())).json()["data"]["detail"]
            assert [row["status"]["name"] for row in rows["consumers"]] == list(pending)[1:]

            body = b'{"consumer": true, "config": true}'
            response = await system.request(f"{prefix}.JSZ", body, headers=b"NATS/1.0\r\nAccept-Encoding: gzip\r\n\r\n")
            consumers = get_stream(json.loads(gzip.decompress(response.payload))["data"])["consumer_detail"]
            assert {each["config"]["name"]: each["num_pending"] for each in consumers} == dict.fromkeys(
                NAMES, 0
            ) | pending


async def test_every_batch_of_streams_is_reported(tmp_path):
    """Neighbouring streams differ in their replicas, messages and consumers, so that a mix-up within a batch shows."""
    replicas = {f"S{number:03}": 1 if number % 8 == 0 else 3 for number in range(BATCH_SIZE + 16)}
    expected = {}
    async with jetstream_cluster(tmp_path, more=CONFIG) as cluster, cluster.client("n1") as js:
        for number, (name, count) in enumerate(replicas.items()):
            await js.create_stream(name, num_replicas=count)
            messages, consumers = number % 5, [f"{name}-{each}" for each in range(number % 3)]
            for _ in range(messages):
                await js.publish(f"{name}.a")
            for consumer in consumers:
                await js.create_consumer(name, consumer)
            expected[name] = [(messages, [(name, consumer, messages) for consumer in consumers])] * count

        async def lists_all():
            found = {}
            for node, server in cluster.servers.items():
                (account,) = (await get(server, "/jsz?consumers=true&raft=true")).json()["account_details"]
                groups = (await get(server, "/raftz?acc=A")).json()["A"]
                for stream in account["stream_detail"]:
                    listed = stream.get("consumer_detail", ())
                    consumers = [(each["stream_name"], each["name"], each["num_pending"]) for each in listed]
                    found.setdefault(stream["name"], []).append((stream["state"]["messages"], consumers))
                    if replicas[stream["name"]] > 1:
                        is_leader = groups[stream["stream_raft_group"]]["state"] == "LEADER"
                        if is_leader != (stream["cluster"].get("leader") == node):
                            return False
            return found == expected

        await eventually(lists_all, within_s=30)
