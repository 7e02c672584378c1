"""A listing of several pages has every object that existed throughout."""

from tests.kit.jetstream_clusters import JetStreamCluster

COUNT = 258


async def test_deletion_between_two_pages_hides_no_other_object(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        for number in range(COUNT):
            await js.create_stream(f"S{number:03}", storage="memory")
        for number in range(COUNT):
            await js.create_consumer("S257", f"C{number:03}")

        assert len((await js.api("STREAM.LIST"))["streams"]) == 256
        await js.api("STREAM.DELETE.S000")
        page = await js.api("STREAM.LIST", offset=256)
        assert [info["config"]["name"] for info in page["streams"]] == ["S256", "S257"]
        assert (page["offset"], page["total"]) == (256, COUNT)

        assert len((await js.api("CONSUMER.LIST.S257"))["consumers"]) == 256
        await js.api("CONSUMER.DELETE.S257.C000")
        page = await js.api("CONSUMER.LIST.S257", offset=256)
        assert [info["name"] for info in page["consumers"]] == ["C256", "C257"]


async def expect_refusal(js, endpoint):
    assert "list again from offset 0" in await js.expect_api_error(endpoint, 10003, offset=256)


async def test_page_for_a_new_connection_fails_only_after_a_deletion(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_healthy()
    async with cluster.client() as js, cluster.client() as reconnected:
        for number in range(COUNT):
            await js.create_stream(f"S{number:03}", storage="memory")
        assert len((await reconnected.api("STREAM.LIST", offset=256))["streams"]) == 2
        await js.api("STREAM.LIST")
        await js.api("STREAM.DELETE.S000")
        await expect_refusal(reconnected, "STREAM.LIST")
        await reconnected.api("STREAM.LIST")
        assert len((await reconnected.api("STREAM.LIST", offset=256))["streams"]) == 1
    await cluster.stop("n1")
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await expect_refusal(js, "STREAM.LIST")


async def test_page_from_a_new_leader_fails_only_after_a_deletion(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        for number in range(COUNT):
            await js.create_consumer("S", f"C{number:03}")
        await js.api("CONSUMER.LIST.S")
        await cluster.transfer_leadership("S", to="n2", via="n1")
        page = await js.api("CONSUMER.LIST.S", offset=256)
        assert [info["name"] for info in page["consumers"]] == ["C256", "C257"]

        await js.api("CONSUMER.LIST.S")
        await js.api("CONSUMER.DELETE.S.C000")
        await cluster.transfer_leadership("S", to="n3", via="n1")
        await expect_refusal(js, "CONSUMER.LIST.S")
