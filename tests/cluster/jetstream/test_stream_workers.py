"""Several stream workers parse the acks of their streams, and each stream keeps the order of its input."""

from tests.kit.jetstream import jetstream_client
from tests.kit.raw_client import raw_client

STREAMS = ("A", "B", "C", "D")
MESSAGES = 1000
"""The acks of so many messages are worth another thread."""


def publishes(stream):
    return f"PUB {stream}.a stored 1\r\nx\r\n".encode() * MESSAGES


async def expect_stored(client):
    for _ in range(MESSAGES * len(STREAMS)):
        assert "error" not in (await client.expect_message()).json()


async def test_publishes_find_the_room_that_the_acks_before_them_have_made(fleet):
    fleet.start("n1", fleet.jetstream("n1") + "\nfleet { stream_workers: 4 }")
    async with jetstream_client(fleet["n1"]) as js, raw_client(fleet["n1"]) as client:
        for stream in STREAMS:
            await js.create_stream(stream, retention="workqueue", max_msgs=MESSAGES, discard="new")
            await js.create_consumer(stream, "c", ack_policy="explicit", max_ack_pending=MESSAGES)
        await client.connect(verbose=False, headers=True)
        await client.subscribe("stored", sid="1")
        await client.subscribe("pulled", sid="2")
        await client.send(b"".join(publishes(stream) for stream in STREAMS))
        await expect_stored(client)
        for _ in range(3):
            acks = bytearray()
            for stream in STREAMS:
                batch = str(MESSAGES)
                await client.send(
                    f"PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.c pulled {len(batch)}\r\n{batch}\r\n".encode()
                )
                for _ in range(MESSAGES):
                    acks += f"PUB {(await client.expect_message()).reply} 4\r\n+ACK\r\n".encode()
            await client.send(bytes(acks) + b"".join(publishes(stream) for stream in STREAMS))
            await expect_stored(client)
        for stream in STREAMS:
            state = await js.state(stream)
            assert (state["first_seq"], state["last_seq"]) == (3 * MESSAGES + 1, 4 * MESSAGES)
