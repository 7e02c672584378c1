"""The state that only format 6 stores: message IDs in page files."""

ID_COUNT = 400
ID_BYTES = 4000
"""Together the IDs exceed the 1 MiB from which a checkpoint writes a page file."""


async def write_message_ids(js, replicas):
    """Leave a stream whose next checkpoint has a page file."""
    await js.create_stream("IDS", max_msgs=1, num_replicas=replicas, duplicate_window=3600 * 10**9)
    for number in range(ID_COUNT):
        assert "error" not in await js.publish("IDS.new", b"x", f"Nats-Msg-Id: {number:0{ID_BYTES}}")


async def check_message_ids(js):
    """The IDs have expired since they were written, but the stream opens only if its page files can be read."""
    await js.wait_for_messages("IDS", 1)
    assert (await js.publish("IDS.new"))["seq"] == ID_COUNT + 1
