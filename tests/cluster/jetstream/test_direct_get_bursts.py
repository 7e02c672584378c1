"""A burst of direct gets is answered, although it takes more than one step of the stream worker."""

from tests.kit.jetstream import jetstream_client
from tests.kit.raw_client import raw_client

GETS = 3000


async def test_memory_stream_of_a_single_server_answers_a_burst(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js, raw_client(fleet["n1"]) as client:
        await js.create_stream("S", storage="memory", allow_direct=True)
        await js.publish("S.a", b"value")
        await client.connect(verbose=False, headers=True)
        await client.subscribe("answers")
        await client.send(b"PUB $JS.API.DIRECT.GET.S.S.a answers 0\r\n\r\n" * GETS)
        assert {(await client.expect_message()).payload for _ in range(GETS)} == {b"value"}
