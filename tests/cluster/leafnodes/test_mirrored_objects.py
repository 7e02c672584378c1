"""The official client lists and reads objects from a site's mirror of an object store."""

import asyncio

import nats
import trio

from tests.kit.edge_hub import EdgeHub
from tests.kit.jetstream import jetstream_client

TEMPLATE = (
    'streams { OBJ_files { mirror { name: OBJ_files }, hub { subjects: ["$O.files.>"], allow_rollup_hdrs: true } } }'
)
FIRMWARE = bytes(range(256)) * 1200


async def use_objects(server, use):
    """Run a function with the official client's object store."""

    async def run():
        async with await nats.connect(f"nats://127.0.0.1:{server.client_port}") as connection:
            return await use(await connection.jetstream().object_store("files"))

    return await trio.to_thread.run_sync(asyncio.run, run())


async def read_objects(store):
    return {info.name: (await store.get(info.name)).data for info in await store.list(ignore_deletes=True)}


async def test_objects_are_listed_and_read_at_a_site(fleet):
    hub = await EdgeHub(fleet, edge=TEMPLATE).wait_ready()
    site = await hub.enrol("shop")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(site) as shop:
        await center.wait_for_stream_interest("$O.files.C.any")
        await use_objects(fleet["n1"], lambda store: store.put("firmware", FIRMWARE))
        await shop.wait_for_messages("OBJ_files", (await center.state("OBJ_files"))["messages"])
        assert await use_objects(site, read_objects) == {"firmware": FIRMWARE}
        assert (await shop.api("STREAM.NAMES", subject="$O.files.M.>"))["streams"] == ["OBJ_files"]
        assert not (await shop.api("STREAM.NAMES", subject="$O.other.M.>"))["streams"]
