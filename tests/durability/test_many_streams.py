"""Concurrent creations, running totals, and streams that are only in the WAL."""

import json

import pytest

from tests.kit.jetstream_clusters import JetStreamCluster

SUBJECTS_OVERLAP, INSUFFICIENT_STORAGE = 10065, 10047


async def create_at_once(js, configs):
    """Return the error code of each creation, or 0, in ascending order."""
    for config in configs:
        await js.send(f"$JS.API.STREAM.CREATE.{config['name']}", json.dumps(config).encode())
    responses = [(await js.client.expect_message(within_s=60)).json() for _ in configs]
    return sorted(response.get("error", {}).get("err_code", 0) for response in responses)


async def test_concurrent_creations_respect_subjects_and_limits(fleet):
    cluster = JetStreamCluster(fleet, 1).start(jetstream="max_file_store: 10000000")
    async with cluster.client() as js:
        await js.create_stream("FIRST")
        rivals = [{"name": f"R{number}", "subjects": [f"r.{number % 4}.>"]} for number in range(20)]
        assert await create_at_once(js, rivals) == [0] * 4 + [SUBJECTS_OVERLAP] * 16
        large = [{"name": f"L{number}", "max_bytes": 3_000_000} for number in range(20)]
        assert await create_at_once(js, large) == [0] * 3 + [INSUFFICIENT_STORAGE] * 17


async def test_concurrent_creations_are_spread_and_counted(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("R3", num_replicas=3)
        names = [f"S{number}" for number in range(12)]
        assert await create_at_once(js, [{"name": name, "subjects": [f"{name}.>"]} for name in names]) == [0] * 12
        infos = (await js.api("STREAM.LIST"))["streams"]
        assert {info["cluster"]["leader"] for info in infos if info["config"]["name"] != "R3"} == set(cluster.names)
        stored = 0
        for count, name in enumerate(["R3", *names], start=1):
            await js.wait_for_stream_interest(f"{name}.a")
            await js.create_consumer(name, "C")
            assert "error" not in await js.publish(f"{name}.a", bytes(100))
            usage = await js.api("INFO")
            stored += (await js.state(name))["bytes"] * (3 if name == "R3" else 1)
            assert (usage["storage"], usage["consumers"]) == (stored, count)


@pytest.mark.parametrize(("created", "updated"), [(100, 1), (1, 100)])
async def test_stream_without_files_keeps_its_sequences(fleet, created, updated):
    cluster = JetStreamCluster(fleet, 1).start()
    async with cluster.client() as js:
        await js.create_stream("S", first_seq=created)
        assert (await js.publish("S.a"))["seq"] == created
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], first_seq=updated)
    assert not list(cluster.store("n1").glob("**/streams/*"))
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        assert (await js.publish("S.a"))["seq"] == created + 1


async def test_streams_without_a_final_checkpoint_survive_a_stop(fleet):
    cluster, names = JetStreamCluster(fleet, 1).start(), [f"S{number}" for number in range(80)]
    async with cluster.client() as js:
        assert await create_at_once(js, [{"name": name} for name in names]) == [0] * len(names)
        for name in names:
            await js.publish(name)
    await cluster.stop("n1")
    assert len(list(cluster.store("n1").glob("**/streams/*"))) < len(names)
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        assert [info["state"]["messages"] for info in (await js.api("STREAM.LIST"))["streams"]] == [1] * len(names)
