"""A tiered stream with three replicas, of which one encrypts its store."""

import pytest

from tests.kit.console import until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.operations.tiers.tiered import (
    TIERED,
    WAIT_S,
    consume,
    find_text,
    format_accounts,
    format_tier,
    list_objects,
    list_payloads,
    publish,
    read_metric,
    wait_for_metric,
    wait_until_tiered,
)

SETTINGS = ClusterSettings(more=format_accounts(), monitoring=True, user="app")


async def start_cluster(fleet, directories):
    cluster = JetStreamCluster(fleet, settings=SETTINGS)
    for name, directory in zip(cluster.names, directories, strict=True):
        directory.mkdir(exist_ok=True)
        cluster.start(name, more=format_tier(directory))
    await cluster.wait_listening()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=3, metadata=TIERED)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        await publish(js, "S", 1, 100)
    return cluster


async def test_replicas_share_one_copy_until_the_tier_is_turned_off(fleet, tmp_path):
    cold = tmp_path / "cold"
    cluster = await start_cluster(fleet, [cold] * 3)
    await wait_until_tiered(fleet["n1"], "S", 100)
    assert len(find_text(cold, b"message 000050")) == 1

    await cluster.kill("n3")
    cluster.wipe("n3")
    await cluster.start("n3", more=format_tier(cold))
    await cluster.wait_healthy()
    await cluster.wait_caught_up("S", via="n1")
    # So short a log is still whole. The new replica replays it, and then frees the messages like the others.
    streams = cluster.store("n3") / "jetstream/streams"
    await eventually(lambda: not find_text(streams, b"message 000050"), within_s=WAIT_S)
    assert await read_metric(fleet["n3"], "tier_downloaded_bytes_total") == 0
    await cluster.transfer_leadership("S", to="n3", via="n1")
    async with cluster.client("n3") as js:
        await publish(js, "S", 101, 120)
        await wait_until_tiered(fleet["n3"], "S", 120)
        assert await consume(js, "S", 120) == list_payloads(1, 120)
        assert len(list(cold.iterdir())) == 1

        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], num_replicas=3)
        await eventually(lambda: not list_objects(cold), within_s=WAIT_S)
        await wait_for_metric(fleet["n3"], "tier_stream_objects", None)
        await cluster.transfer_leadership("S", to="n2", via="n1")
        assert await consume(js, "S", 120) == list_payloads(1, 120)


@pytest.mark.long
async def test_nothing_is_uploaded_to_a_directory_that_a_replica_lacks(fleet, tmp_path):
    await start_cluster(fleet, [tmp_path / "cold", tmp_path / "cold", tmp_path / "own"])
    cause = (await until_problem(fleet["n1"], "TierUploadsBehind"))["cause"]
    assert "does not see the same tier" in cause or "has not reached the tier" in cause
    assert not list_objects(tmp_path / "cold") and not list_objects(tmp_path / "own")
