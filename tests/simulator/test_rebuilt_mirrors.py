"""A mirror whose bucket has a new history serves its old copy until the new one is complete."""

import pytest

from tests.kit.eventually import eventually, pace
from tests.simulator.buckets import read_bucket
from tests.simulator.scenarios import simulated, simulated_cluster, simulated_hub
from tests.simulator.test_converging_mirrors import BUCKET, WAIT_S, create_mirror, expect_bucket, purge, put

OLD = {"milk": "200", "mistake": "1"}
SMALL = {f"k{number}": f"{number}" * 20 for number in range(10)}
LARGE = {"large": "x" * 2000}


async def wait_for_error(js, stream, text):
    async def has_error():
        info = await js.try_api(f"STREAM.INFO.{stream}")
        return text in info.get("mirror", {}).get("error", {}).get("description", "")

    await eventually(has_error, within_s=WAIT_S, poll_s=0.1, what=f"{stream} to report {text!r}")


async def update_mirror(js, **changes):
    async def is_updated():
        config = (await js.try_api("STREAM.INFO.KV_b")).get("config")
        return config and "config" in await js.try_api("STREAM.UPDATE.KV_b", **config | changes)

    await eventually(is_updated, within_s=WAIT_S, poll_s=0.5)


async def begin_rebuild(js, node, *, replicas=1, **config):
    """Leave KV_b in the middle of a rebuild: it has collected `SMALL`, and `LARGE` exceeds its `max_msg_size`."""
    origin = {"subjects": ["$KV.a.>"], "num_replicas": replicas, **BUCKET}
    await js.create_stream("KV_a", **origin)
    await create_mirror(js, "KV_b", "KV_a", num_replicas=replicas, max_msg_size=1000, **BUCKET, **config)
    await put(js, "a", **OLD)
    await expect_bucket(node, OLD, "b")
    await js.api("STREAM.DELETE.KV_a")
    await js.create_stream("KV_a", **origin)
    await put(js, "a", **SMALL, **LARGE)
    await wait_for_error(js, "KV_b", "exceeds maximum")
    assert await read_bucket(node, "b") == OLD


@simulated
async def test_site_keeps_its_bucket_through_an_outage_and_a_power_cut_during_a_rebuild():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        site, restored = cluster.hub.sites["s1"], {f"k{number}": "x" * 1000 for number in range(40)}
        await put(js, **restored)
        await cluster.hub.back_up()
        await put(js, mistake="1")
        await expect_bucket(site, restored | {"mistake": "1"})
        site.limit_bandwidth(2000)
        await cluster.hub.restore(["KV_settings"])
        async with site.client() as at_site:
            await wait_for_error(at_site, "KV_settings", "being rebuilt")
        await pace(8, why="a part of the new copy crosses the link")
        with site.cut_off():
            site.lose_connection()
            site.cut_power()
            site.start()
            await expect_bucket(site, restored | {"mistake": "1"})
            await purge(js, "k0")
            await put(js, k1="new")
        site.limit_bandwidth(None)
        expected = {key: value for key, value in restored.items() if key != "k0"} | {"k1": "new"}
        await expect_bucket(site, expected)
        with site.cut_off():
            site.cut_power()
            site.start()
            await expect_bucket(site, expected)


@simulated
async def test_rebuild_outlasts_leader_changes_and_reaches_new_replicas():
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await begin_rebuild(js, cluster.fleet["n1"])
        for name in cluster.names:
            await cluster.stop(name)
        await cluster.start().wait_ready()
        async with cluster.client("n1") as js:
            await update_mirror(js, num_replicas=3)
            for name in cluster.names:
                await cluster.transfer_leadership("KV_b", to=name, via="n1")
                await expect_bucket(cluster.fleet[name], OLD, "b")
            await cluster.kill("n3")
            await update_mirror(js, max_msg_size=-1)
        await cluster.start("n3").wait_ready()
        async with cluster.client("n1") as js:
            for name in cluster.names:
                await cluster.transfer_leadership("KV_b", to=name, via="n1")
                await expect_bucket(cluster.fleet[name], SMALL | LARGE, "b")


@pytest.mark.parametrize("storage", ["file", "memory"])
@simulated
async def test_secure_delete_ends_the_old_copy_at_once(storage):
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        node = cluster.fleet["n1"]
        await begin_rebuild(js, node, storage=storage)
        await js.api("STREAM.MSG.DELETE.KV_a", seq=3)
        await expect_bucket(node, None, "b")
        await update_mirror(js, max_msg_size=-1)
        await expect_bucket(node, {key: value for key, value in SMALL.items() if key != "k2"} | LARGE, "b")


@simulated
async def test_mirror_that_stops_mirroring_during_a_rebuild_keeps_its_old_copy():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        await begin_rebuild(js, cluster.fleet["n1"])
        await update_mirror(js, mirror=None, mirror_direct=False, subjects=["$KV.b.>"])
        await put(js, "b", own="1")
        await expect_bucket(cluster.fleet["n1"], OLD | {"own": "1"}, "b")


@simulated
async def test_damaged_new_copy_is_fetched_again():
    async with simulated_cluster(count=1) as cluster:
        node = cluster.fleet["n1"]
        async with cluster.client("n1") as js:
            await begin_rebuild(js, node)
        await cluster.stop("n1")
        value = SMALL["k5"].encode()
        blocks = [path for path in node.directory.rglob("*.blk") if value in path.read_bytes()]
        [collected] = [path for path in blocks if LARGE["large"].encode() not in path.read_bytes()]
        collected.write_bytes(collected.read_bytes().replace(value, bytes(len(value))))
        await cluster.start().wait_ready()
        async with cluster.client("n1") as js:
            await update_mirror(js, max_msg_size=-1)
        await expect_bucket(cluster.fleet["n1"], SMALL | LARGE, "b")
        assert "of the mirror's new copy is damaged" in cluster.fleet["n1"].log_text()


@simulated
async def test_site_without_space_for_two_copies_drops_the_old_one():
    async with simulated_hub(site_config="jetstream { max_file_store: 3MB }") as cluster, cluster.client("n1") as js:
        site, restored = cluster.hub.sites["s1"], {f"k{number}": "x" * 100_000 for number in range(20)}
        await put(js, **restored)
        await cluster.hub.back_up()
        await put(js, mistake="1")
        await expect_bucket(site, restored | {"mistake": "1"})
        await cluster.hub.restore(["KV_settings"])
        await expect_bucket(site, restored)


@simulated
async def test_site_fetches_a_skipped_value_once_its_max_payload_admits_it():
    async with simulated_hub(site_config="max_payload: 100000") as cluster, cluster.client("n1") as js:
        site, large = cluster.hub.sites["s1"], "x" * 150_000
        await put(js, large=large, small="1")
        await expect_bucket(site, {"small": "1"})
        assert await site.stop()
        site.more = "max_payload: 200000"
        site.start()
        await expect_bucket(site, {"large": large, "small": "1"})
        assert site.log_text().count("being rebuilt") == 1
