"""Requests lost while JetStream nodes start concurrently must not cause long delays."""

from __future__ import annotations

from tests.kit.clusters import connected_client
from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.servers import ServerKind, running_server


async def test_mirror_retries_unanswered_origin_quickly() -> None:
    """Requests go unanswered during cluster startup, so a long initial timeout would stall the mirror."""
    async with (
        running_server(ServerKind.NATSFLEET, config=JETSTREAM) as server,
        connected_client(server, headers=True, no_responders=True) as client,
    ):
        js = await JetStreamClient(client).open()
        origin = {"name": "ORIGIN", "external": {"api": "FAR.API"}}
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror=origin)
        # No PING follows, because the request could arrive before the PONG.
        await client.send(b"SUB FAR.API.> far\r\n")
        request = await client.expect_message()
        assert request.subject.startswith("FAR.API.CONSUMER.CREATE.ORIGIN.")
