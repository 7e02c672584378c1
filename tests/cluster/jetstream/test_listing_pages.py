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
