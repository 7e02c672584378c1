"""Limits that are met exactly or exceeded, and TTLs that are enabled late."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import ServerKind, running_server
from tests.simulator.scenarios import simulated, simulated_cluster


@pytest.mark.parametrize(("storage", "overhead"), [("file", 30), ("memory", 16)])
@pytest.mark.parametrize(("is_pipelined", "record_bytes"), [(False, 100), (True, 100), (True, 1000), (True, 70_000)])
async def test_account_fills_its_storage_exactly(storage, overhead, is_pipelined, record_bytes):
    """A router splits a burst of the larger records into several batches."""
    limits = f"max_file: {5 * record_bytes}, max_mem: {5 * record_bytes}"
    config = JETSTREAM + f"accounts {{ A {{ jetstream {{ {limits} }}, users: [{{ user: a, password: a }}] }} }}"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server, "a") as js:
        await js.create_stream("S", storage=storage)
        payload = bytes(record_bytes - overhead - len("S.a"))
        if is_pipelined:
            await js.client.subscribe("ack", sid="77")
            await js.client.send(b"PUB S.a ack %d\r\n%s\r\n" % (len(payload), payload) * 8)
            acks = [(await js.client.expect_message()).json() for _ in range(8)]
        else:
            acks = [await js.publish("S.a", payload) for _ in range(8)]
        assert sorted(each.get("error", {}).get("err_code", 0) for each in acks) == [0] * 5 + [10002] * 3
        assert (await js.state("S"))["bytes"] == 5 * record_bytes


@pytest.mark.parametrize(("storage", "err_code"), [("file", 10047), ("memory", 10028)])
async def test_update_cannot_reserve_more_than_a_peer_has(fleet, storage, err_code):
    cluster, mebibyte = JetStreamCluster(fleet), 2**20
    cluster.start("n1", "n2", jetstream="max_file: 100MB, max_mem: 100MB")
    cluster.start("n3", jetstream="max_file: 10MB, max_mem: 10MB")
    await cluster.wait_healthy()
    config = {"storage": storage, "num_replicas": 3}
    async with cluster.client() as js:
        await js.create_stream("OTHER", **config, max_bytes=4 * mebibyte)
        created = (await js.create_stream("S", **config, max_bytes=mebibyte))["config"]
        for too_much in (6 * mebibyte + 1, 2**62):
            await js.expect_api_error("STREAM.UPDATE.S", err_code, **created | {"max_bytes": too_much})
        # A reservation beyond the capacity would leave no node for any account's next stream.
        await js.create_stream("NEXT", **config)
        updated = await js.api("STREAM.UPDATE.S", **created | {"max_bytes": 6 * mebibyte})
        assert updated["config"]["max_bytes"] == 6 * mebibyte


@pytest.mark.parametrize("restarts", [False, True])
@simulated
async def test_enabling_ttls_expires_what_a_mirror_already_holds(restarts):
    mirror = {"name": "COPY", "mirror": {"name": "S"}, "num_replicas": 3, "deny_delete": True}
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("S", allow_msg_ttl=True)
            await js.api("STREAM.CREATE.COPY", **mirror)
            await js.wait_for_stream_interest("S.a")
            for fields in ((), ("Nats-TTL: 8s",), ("Nats-TTL: 1h",), ("Nats-TTL: 8s",)):
                await js.publish("S.a", b"m", *fields)
            await js.wait_for_messages("COPY", 4)
            await js.api("STREAM.UPDATE.COPY", **mirror, allow_msg_ttl=True)
        if restarts:
            for name in cluster.names:
                await cluster.stop(name)
            await cluster.start(*cluster.names)
            await cluster.wait_ready()
        async with cluster.client("n1") as js:

            async def has_expired():
                state = (await js.try_api("STREAM.INFO.COPY", deleted_details=True)).get("state", {})
                return (state.get("messages"), state.get("deleted")) == (2, [2, 4])

            await eventually(has_expired, within_s=30)


async def test_subject_above_64_kib_is_rejected_with_an_error():
    config = f"{JETSTREAM}\nmax_control_line: 100000"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server) as js:
        await js.create_stream("S")
        assert (await js.publish("S." + "a" * 65_533))["seq"] == 1
        error = (await js.publish("S." + "a" * 65_534))["error"]
        assert (error["err_code"], error["description"]) == (10054, "subject size exceeds maximum allowed")


async def test_consumer_with_mem_storage_survives_a_restart(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("S")
        await js.create_consumer("S", "C", mem_storage=True, ack_policy="explicit")
        await js.publish("S.a")
        await js.pull("S", "C")
        await js.ack(await js.next_delivery())
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        assert (await js.api("CONSUMER.INFO.S.C"))["ack_floor"]["stream_seq"] == 1
