"""A stream keeps its history when `natsfleet migrate` or `natsfleet store export` moves it."""

from tests.durability.test_disaster_recovery import run_procedure
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.ports import free_ports
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import url


async def fill(origin, copy, stream):
    """Without its first message, timestamps cannot tell the moved stream from a new one."""
    for _ in range(3):
        await origin.publish(f"{stream}.old")
    await copy.wait_for_messages("ALL", 3)
    await origin.api(f"STREAM.MSG.DELETE.{stream}", seq=1, no_erase=True)


async def check_nothing_is_copied_twice(origin, copy, stream):
    await origin.publish(f"{stream}.new")
    found = await eventually(lambda: copy.try_api("STREAM.MSG.GET.ALL", last_by_subj=f"{stream}.new"), within_s=40)
    assert found["message"]["seq"] == 4


async def test_source_continues_with_an_origin_that_has_migrated(fleet, tmp_path):
    (port,) = free_ports(1)
    remote = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{port}" }}] }}\n'
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + f'leafnodes {{ listen: "127.0.0.1:{port}" }}\n')
    fleet.start("old", fleet.jetstream("old", "domain: shop") + remote)
    fleet.start("new", fleet.jetstream("new", "domain: shop"))
    async with jetstream_client(fleet["hub"]) as hub:
        async with jetstream_client(fleet["old"]) as old:
            await old.create_stream("LOG")
            await hub.create_stream("ALL", sources=[{"name": "LOG", "external": {"api": "$JS.shop.API"}}])
            await fill(old, hub, "LOG")
        arguments = ["migrate", "--from", url(fleet["old"]), "--to", url(fleet["new"]), "--ack-wait=0"]
        await Tool(find_natsfleet(), home=tmp_path, base_args=arguments).run()
        fleet.kill("old")
        fleet.kill("new")
        fleet.start("new", fleet.jetstream("new", "domain: shop") + remote)
        async with jetstream_client(fleet["new"]) as new:
            await new.wait_for_messages("LOG", 2)
            await check_nothing_is_copied_twice(new, hub, "LOG")


async def test_source_continues_with_an_origin_that_is_restored_from_a_stopped_node(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_ready()
    async with cluster.client() as js:
        await js.create_stream("ORDERS")
        await js.create_stream("ALL", sources=[{"name": "ORDERS"}])
        await fill(js, js, "ORDERS")
    fleet.kill("n1")
    await run_procedure("Export the streams of a stopped node", cluster, JS_KEY="")
    await cluster.start().wait_ready()
    async with cluster.client() as js:
        await js.api("STREAM.DELETE.ORDERS")
        await run_procedure("Restore an exported stream", cluster)
        await check_nothing_is_copied_twice(js, js, "ORDERS")
