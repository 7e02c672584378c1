"""The official client lists and reads objects from a leafnode's mirror of an object store."""

import asyncio

import nats
import pytest
import trio
from nats.js.api import ObjectMeta, ObjectMetaOptions
from nats.js.errors import ServiceUnavailableError

from tests.cluster.leafnodes.test_sources_of_sites import listener, site_config
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports

FIRMWARE = bytes(range(256)) * 1200


async def use_objects(server, use):
    """Run a function with the official client's object store."""

    async def run():
        async with await nats.connect(f"nats://127.0.0.1:{server.client_port}") as connection:
            return await use(await connection.jetstream().object_store("files"))

    return await trio.to_thread.run_sync(asyncio.run, asyncio.wait_for(run(), 30))


async def read_objects(store):
    return {info.name: (await store.get(info.name)).data for info in await store.list(ignore_deletes=True)}


async def test_objects_are_listed_and_read_at_a_leafnode(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    fleet.start("shop", site_config(fleet, port))
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:
        await center.create_stream("OBJ_files", subjects=["$O.files.>"], allow_rollup_hdrs=True)
        await use_objects(fleet["hub"], lambda store: store.put("firmware", FIRMWARE))
        mirror = {"name": "OBJ_files", "external": {"api": "$JS.hub.API"}}
        await shop.api("STREAM.CREATE.OBJ_files", name="OBJ_files", mirror=mirror)
        await shop.wait_for_messages("OBJ_files", (await center.state("OBJ_files"))["messages"])
        assert await use_objects(fleet["shop"], read_objects) == {"firmware": FIRMWARE}
        assert (await shop.api("STREAM.NAMES", subject="$O.files.M.>"))["streams"] == ["OBJ_files"]
        assert not (await shop.api("STREAM.NAMES", subject="$O.other.M.>"))["streams"]


async def test_object_with_a_chunk_above_max_payload_fails_its_get_and_the_listing(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    fleet.start("shop", site_config(fleet, port) + "\nmax_payload: 200000\n")

    async def put_objects(store):
        await store.put("large", b"earlier version")
        meta = ObjectMeta(name="large", options=ObjectMetaOptions(max_chunk_size=250_000))
        await store.put("large", FIRMWARE, meta=meta)
        await store.put("firmware", FIRMWARE)

    async def expect_no_large_object(store):
        with pytest.raises(ServiceUnavailableError):
            await store.get("large")
        with pytest.raises(ServiceUnavailableError, match="max_payload"):
            await store.list()
        assert (await store.get("firmware")).data == FIRMWARE

    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:
        await center.create_stream("OBJ_files", subjects=["$O.files.>"], allow_rollup_hdrs=True)
        await use_objects(fleet["hub"], put_objects)
        last_seq = (await center.state("OBJ_files"))["last_seq"]
        mirror = {"name": "OBJ_files", "external": {"api": "$JS.hub.API"}}
        await shop.api("STREAM.CREATE.OBJ_files", name="OBJ_files", mirror=mirror)

        async def has_caught_up():
            return (await shop.state("OBJ_files"))["last_seq"] == last_seq

        await eventually(has_caught_up, within_s=30)
        await use_objects(fleet["shop"], expect_no_large_object)
