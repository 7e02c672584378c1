"""A stream whose WAL has several messages in one entry, each of which format 12 gives a timestamp of its own."""

COUNT = 20


async def write_burst(js, replicas):
    await js.create_stream("BURST", num_replicas=replicas)
    for _ in [await js.send("BURST.new") for _ in range(COUNT)]:
        assert "error" not in (await js.client.expect_message()).json()


async def check_burst(js):
    await js.wait_for_messages("BURST", COUNT)
    times = {(await js.api("STREAM.MSG.GET.BURST", seq=seq + 1))["message"]["time"] for seq in range(COUNT)}
    assert len(times) == COUNT
