"""A mirror of a bucket does not call a key absent while it may only lack the key's new value."""

from tests.kit.eventually import eventually
from tests.simulator.scenarios import simulated, simulated_cluster
from tests.simulator.test_converging_mirrors import BUCKET, WAIT_S, create_mirror, expect_bucket, put

ABSENT = b"NATS/1.0 404"
NOT_COPIED = b"NATS/1.0 500 Message Not Copied Yet"
LARGE = "x" * 2000


async def get(js, key):
    return await js.request(f"$JS.API.DIRECT.GET.KV_b.$KV.a.{key}")


async def wait_for_status(js, key, status):
    async def has_status():
        return (await get(js, key)).header.startswith(status)

    await eventually(has_status, within_s=WAIT_S, poll_s=0.25, what=f"{status} for {key}")


@simulated
async def test_full_mirror_refuses_the_get_of_a_changed_key_until_its_value_fits():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        node = cluster.fleet["n1"]
        await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
        await create_mirror(js, "KV_b", "KV_a", max_bytes=3000, **BUCKET)
        await put(js, "a", changed="old", filler=LARGE)
        await expect_bucket(node, {"changed": "old", "filler": LARGE}, "b")
        assert (await get(js, "unknown")).header.startswith(ABSENT)

        await put(js, "a", changed=LARGE)
        await expect_bucket(node, {"filler": LARGE}, "b")
        assert (await get(js, "changed")).header.startswith(NOT_COPIED)
        await js.expect_api_error("STREAM.MSG.GET.KV_b", 10008, last_by_subj="$KV.a.changed")
        assert (await get(js, "filler")).payload.decode() == LARGE

        await js.api("STREAM.PURGE.KV_a", filter="$KV.a.filler")
        await expect_bucket(node, {"changed": LARGE}, "b")
        await wait_for_status(js, "filler", ABSENT)


@simulated
async def test_key_is_absent_once_the_mirror_has_followed_its_secure_delete():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
        await create_mirror(js, "KV_b", "KV_a", **BUCKET)
        await put(js, "a", secret="1", other="2")
        await expect_bucket(cluster.fleet["n1"], {"secret": "1", "other": "2"}, "b")
        await js.api("STREAM.MSG.DELETE.KV_a", seq=1)
        await wait_for_status(js, "secret", ABSENT)
