"""Publishes wait while `restore --replace` swaps a stream, and exactly one of the two streams answers each."""

import json

import pytest
import trio
from msgspec.json import encode

from natsfleet.shared.backup.plans import STAGING_HEADER, Staging
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block, jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.planted_errors import PlantedErrors
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.operations.backup.commands import Commands


@pytest.mark.parametrize("count", [1, 3])
async def test_swap_fails_no_publish(fleet, tmp_path, count):
    cluster, hub = JetStreamCluster(fleet, count), f"127.0.0.1:{free_ports(1)[0]}"
    for name in cluster.names:
        cluster.start(name, more=f'leafnodes {{ listen: "{hub}" }}' if name == "n1" else "")
    await cluster.wait_healthy()
    fleet.start("leaf", f'leafnodes {{ remotes: [{{url: "nats://app:app@{hub}"}}] }}')
    commands, streams = Commands(tmp_path, fleet["n1"]), {f"R{replicas}": replicas for replicas in {1, count}}
    nodes, restored = [*cluster.names, "leaf"], trio.Event()
    acks = {(node, stream): [] for node in nodes for stream in streams}

    async def publish(node, stream):
        async with raw_client(fleet[node]) as client:
            await client.connect(headers=True, no_responders=True)
            strict = await JetStreamClient(client).open()  # It fails on a second ack.
            while not restored.is_set():
                response = await strict.request(f"{stream}.a", b"x")
                assert response.payload and "error" not in response.json(), (response.header, response.payload)
                acks[node, stream].append(response.json()["seq"])

    async with cluster.client() as js:
        for stream, replicas in streams.items():
            await js.create_stream_when_ready(stream, num_replicas=replicas)
        for node, stream in acks:
            async with jetstream_client(fleet[node]) as other:
                await other.wait_for_stream_interest(f"{stream}.a")
        await commands.run("backup")
        async with trio.open_nursery() as nursery:
            for node, stream in acks:
                nursery.start_soon(publish, node, stream)
            await eventually(lambda: min(map(len, acks.values())) >= 50, within_s=60, what="acks before the swap")
            await commands.run("restore", "--replace")
            restored.set()
        for stream in streams:
            # The sequences start again at the swap.
            runs = [acks[node, stream] for node in nodes]
            starts = [next((at for at in range(1, len(run)) if run[at] <= run[at - 1]), len(run)) for run in runs]
            kept = sorted(seq for run, start in zip(runs, starts, strict=True) for seq in run[start:])
            assert kept == list(range(1, (await js.state(stream))["messages"] + 1))


async def test_live_stream_resumes_after_a_swap_that_is_not_committed(fleet, tmp_path, expect_internal_error):
    errors = PlantedErrors(tmp_path, [target := "jetstream_node.storage.meta_store:MetaStore.commit"])
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"), wrapper=errors.wrapper)
    expect_internal_error("PlantedError")
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("S")
        staging = header_block(f"{STAGING_HEADER.decode()}: {encode(Staging(is_replacement=True)).decode()}")
        config = json.dumps({"name": "S", "subjects": ["S.>"], "metadata": {STAGED_KEY: "test"}}).encode()
        staged = (await js.request("$JS.API.STREAM.CREATE.S", config, headers=staging)).json()
        errors.arm(target)
        assert "error" in await js.api_unchecked("STREAM.DELETE.S", replacement_created=staged["created"])
        assert (await js.request("S.a")).header.startswith(b"NATS/1.0 503")
        await js.wait_for_stream_interest("S.a")
        assert (await js.publish("S.a"))["seq"] == 1
        await js.api("STREAM.DELETE.S", replacement_created=staged["created"])
        assert (await js.publish("S.a"))["seq"] == 1
