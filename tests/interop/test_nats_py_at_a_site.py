"""Applications at an enrolled site see an ordinary server, while its hub gets ack subjects that name the site."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest
import trio

from tests.interop import test_jetstream_nats_py as scenarios
from tests.interop.test_nats_py import connected, in_asyncio
from tests.kit.deployments import Deployment, deployment
from tests.kit.edge_hub import TEMPLATE, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.servers import ServerKind


@pytest.fixture(scope="module")
def enrolled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    """The hub `n1` and its site `shop`, which has mirrored one setting."""

    async def set_up(fleet: Deployment) -> None:
        site = await EdgeHub(fleet, edge=TEMPLATE + "objects { firmware { hub {} } }").enrol("shop")
        async with jetstream_client(fleet["n1"]) as center, jetstream_client(site) as shop:
            await center.publish("$KV.settings.colour", b"blue")
            await shop.wait_for_messages("KV_settings", 1)

    with deployment(ServerKind.NATSFLEET, tmp_path_factory.mktemp("enrolled")) as fleet:
        trio.run(set_up, fleet)
        yield fleet


@pytest.mark.parametrize(
    "scenario",
    [
        scenarios.test_key_value_operations,
        scenarios.test_object_store_operations,
        scenarios.test_push_consumer_delivers_in_order,
        scenarios.test_pull_consumer_fetch_and_ack,
    ],
)
def test_nats_py_works_as_on_any_server(enrolled: Deployment, scenario: Callable[..., None]) -> None:
    scenario(server=enrolled["shop"])


@in_asyncio
async def test_nats_py_lists_and_watches_a_mirrored_bucket(enrolled: Deployment) -> None:
    async with connected(enrolled["shop"]) as client:
        bucket = await client.jetstream().key_value("settings")
        assert await bucket.keys() == ["colour"]
        entry = await (await bucket.watch("colour")).updates()
        assert entry is not None and entry.value == b"blue"


@in_asyncio
async def test_nats_py_reads_a_file_that_the_hub_has_sent_down(enrolled: Deployment) -> None:
    content = bytes(range(256)) * 2000
    async with connected(enrolled["n1"]) as center, connected(enrolled["shop"]) as shop:
        store = await shop.jetstream().object_store("firmware")
        watcher = await store.watch()
        await (await center.jetstream().object_store("firmware")).put("image", content)
        while await watcher.updates(timeout=30) is None:
            pass  # The end of the objects that the store had before.
        assert (await store.get("image")).data == content


async def test_one_consumer_takes_acks_from_the_site_and_from_the_hub(enrolled: Deployment) -> None:
    async with jetstream_client(enrolled["n1"]) as center, jetstream_client(enrolled["shop"]) as shop:
        await shop.create_stream("JOBS")
        await shop.create_consumer("JOBS", "worker")
        for _ in range(2):
            await shop.publish("JOBS.new")
        await shop.pull("JOBS", "worker")
        local = await shop.next_delivery()
        assert local.reply.startswith("$JS.ACK.JOBS.worker.1.1.")
        await shop.ack(local)

        await eventually(lambda: center.try_api("CONSUMER.INFO.JOBS.worker", domain="shop"))
        await center.send("$JS.shop.API.CONSUMER.MSG.NEXT.JOBS.worker", json.dumps({"batch": 1}).encode())
        remote = await center.next_delivery()
        assert remote.subject == "JOBS.new" and remote.reply.startswith("$JS.ACK.shop.")
        await center.ack(remote)
        assert (await shop.api("CONSUMER.INFO.JOBS.worker"))["ack_floor"]["stream_seq"] == 2
