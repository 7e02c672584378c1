"""Publishing faster than `max_buffered_msgs` allows."""

from __future__ import annotations

from pathlib import Path

from tests.kit.clusters import connected_client
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerKind, running_server

COUNT = 5000


async def test_full_buffer_returns_429(server_kind: ServerKind, tmp_path: Path) -> None:
    """Acknowledged messages are stored and rejected ones are not."""
    config = f'jetstream {{ store_dir: "{tmp_path}", max_buffered_msgs: 10 }}\n'
    async with (
        running_server(server_kind, config=config) as server,
        connected_client(server, headers=True, no_responders=True) as client,
    ):
        js = await JetStreamClient(client).open()
        await js.create_stream("S")
        await client.subscribe("burst.*", sid="burst")
        await client.send(b"".join(b"PUB S.a burst.%d 1\r\nx\r\n" % number for number in range(COUNT)))
        responses = [await client.expect_message() for _ in range(COUNT)]
        rejected = [response for response in responses if response.header]
        assert 0 < len(rejected) < COUNT
        assert {response.header.strip() for response in rejected} == {b"NATS/1.0 429 Too Many Requests"}
        assert {response.json()["error"]["err_code"] for response in rejected} == {10167}
        assert (await js.state("S"))["messages"] == COUNT - len(rejected)
