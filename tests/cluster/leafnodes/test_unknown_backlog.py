"""`edge list` shows no figure for a backlog that the site cannot count."""

from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client


async def test_backlog_is_unknown_while_the_copy_is_deleted(fleet):
    hub = await EdgeHub(fleet, edge="streams { EVENTS { subjects: [events], hub {} } }").wait_ready()
    await hub.enrol("shop")

    async def until_backlog(expected):
        async def is_shown():
            (row,) = (await hub.run("list"))["sites"]
            return (row["state"], row["backlog"]) == ("connected", expected)

        await eventually(is_shown, within_s=40)

    await until_backlog(0)
    async with jetstream_client(fleet["n1"]) as center:
        await center.api("STREAM.DELETE.EVENTS_shop")
    await until_backlog(None)
