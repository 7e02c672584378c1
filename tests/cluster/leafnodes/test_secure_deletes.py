"""A secure delete in a bucket also overwrites the payload at its mirror."""

from tests.cluster.leafnodes.test_catching_up import BUCKET
from tests.cluster.leafnodes.test_sources_of_sites import listener, site_config
from tests.durability.test_content import files_with
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports


async def test_mirror_erases_a_value_at_once_and_after_an_outage_in_which_its_key_was_written_again(fleet):
    (port,), store = free_ports(1), fleet.folder / "shop"
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    fleet.start("shop", site_config(fleet, port))
    async with jetstream_client(fleet["hub"]) as center:
        await center.create_stream("KV_b", subjects=["$KV.b.>"], **BUCKET)
        for key in ("first", "kept", "second"):
            await center.publish(f"$KV.b.{key}", f"the {key} secret".encode())
        async with jetstream_client(fleet["shop"]) as shop:
            mirror = {"name": "KV_b", "external": {"api": "$JS.hub.API"}}
            await shop.api("STREAM.CREATE.KV_b", name="KV_b", mirror=mirror, **BUCKET)
            await shop.wait_for_messages("KV_b", 3)
        assert files_with(store, b"the first secret")
        await center.api("STREAM.MSG.DELETE.KV_b", seq=1)
        await eventually(lambda: not files_with(store, b"the first secret"), within_s=20)

        fleet.kill("shop")
        await center.api("STREAM.MSG.DELETE.KV_b", seq=3)
        await center.publish("$KV.b.second", b"the replacement")
        assert files_with(store, b"the second secret")
        fleet.start("shop", site_config(fleet, port))
        await eventually(lambda: files_with(store, b"the replacement"), within_s=20)
        await eventually(lambda: not files_with(store, b"the second secret"), within_s=20)
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.wait_for_messages("KV_b", 2)
