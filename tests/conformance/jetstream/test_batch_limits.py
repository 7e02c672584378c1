"""The server's limits on batches, and fast batches from another account."""

from __future__ import annotations

from tests.conftest import StartServer
from tests.kit.jetstream import JetStreamClient, header_block, jetstream_client

LIMITS = "jetstream { store_dir: $FOLDER/js, limits { batch { %s } } }"
IMPORT = """
jetstream { store_dir: $FOLDER/js }
accounts {
  A { jetstream: enabled, users: [{user: a, password: a}], exports: [{service: "S.>", response_type: stream}] }
  B { users: [{user: b, password: b}], imports: [{service: {account: A, subject: "S.>"}}] }
}
"""


async def stage(js: JetStreamClient, stream: str, batch: str, seq: int) -> str:
    """Add a message to an atomic batch and return the error, if any."""
    headers = header_block(f"Nats-Batch-Id: {batch}", f"Nats-Batch-Sequence: {seq}")
    response = await js.request(f"{stream}.a", headers=headers)
    return str(response.json()["error"]["description"]) if response.payload else ""


async def test_batch_counts_and_size_are_limited(shared_server: StartServer) -> None:
    server = shared_server(LIMITS % 'max_inflight_per_stream: 2, max_inflight_total: 3, max_msgs: 2, timeout: "1h"')
    async with jetstream_client(server) as js:
        for name in "AB":
            await js.create_stream(name, allow_atomic=True)
        too_many = "atomic publish too many inflight"
        assert [await stage(js, "A", batch, 1) for batch in "xyz"] == ["", "", too_many]
        assert [await stage(js, "B", batch, 1) for batch in "xy"] == ["", too_many]
        assert [await stage(js, "A", "x", seq) for seq in (2, 3)] == ["", "atomic publish batch is too large: 2"]
        assert await stage(js, "B", "y", 1) == ""


async def test_fast_batch_passes_through_a_service_import(shared_server: StartServer) -> None:
    server = shared_server(IMPORT)
    async with jetstream_client(server, "a") as owner, jetstream_client(server, "b") as importer:
        await owner.create_stream("S", allow_batched=True)
        client = importer.client
        await client.subscribe("in.>", sid="batch")
        await client.send(b"PUB S.a in.b.5.fail.1.0.$FI 0\r\n\r\nPUB S.a in.b.5.fail.2.2.$FI 0\r\n\r\n")
        assert (await client.expect_message()).json() == {"type": "ack", "seq": 0, "msgs": 5}
        assert (await client.expect_message()).json() == {"stream": "S", "seq": 2, "batch": "b", "count": 2}
        assert "hdrs" not in (await owner.api("STREAM.MSG.GET.S", seq=1))["message"]
