"""Nodes that keep streams start while others do: who does not hear yet, or is not heard, must not cost much time."""

from __future__ import annotations

from tests.kit.clusters import client_of
from tests.kit.jetstream import JETSTREAM, Asker
from tests.kit.servers import ServerKind, running_server


async def test_an_origin_that_did_not_hear_is_asked_again_soon() -> None:
    """Nobody answers while a cluster starts. A copy that waited long for the first answer would stand still for long."""
    async with (
        running_server(ServerKind.OURS, config=JETSTREAM) as server,
        client_of(server, headers=True, no_responders=True) as client,
    ):
        js = await Asker(client).open()
        origin = {"name": "ORIGIN", "external": {"api": "FAR.API"}}
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror=origin)
        await client.subscribe("FAR.API.>", sid="far")
        asked = await client.expect_message()
        assert asked.subject.startswith("FAR.API.CONSUMER.CREATE.ORIGIN.")
