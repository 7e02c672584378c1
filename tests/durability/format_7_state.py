"""The state that only format 7 produces: a key that was purged from a full bucket."""

PURGE = ("KV-Operation: PURGE", "Nats-Rollup: sub")


async def fill_bucket(js, **config):
    """Create the stream FULL, and fill it so that not even an empty message fits."""
    await js.create_stream("FULL", discard="new", max_bytes=4096, allow_rollup_hdrs=True, **config)
    for key in "abc":
        assert "error" not in await js.publish(f"FULL.{key}", b"x" * 1000)
    for number in range(4096):
        if "error" in await js.publish(f"FULL.{number}", b""):
            return


async def write_full_bucket(js, replicas):
    await fill_bucket(js, num_replicas=replicas)
    assert "error" not in await js.publish("FULL.a", b"", *PURGE)


async def check_full_bucket(js):
    last = await js.api("STREAM.MSG.GET.FULL", last_by_subj="FULL.a")
    assert last["message"]["seq"] == (await js.state("FULL"))["last_seq"] and not last["message"].get("data")
