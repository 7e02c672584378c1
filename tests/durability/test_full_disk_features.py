"""Dead letters, schedules and sources wait on a full disk, and continue once it has space."""

from tests.kit.dead_letters import create_streams, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.small_disks import small_disk

LETTERS = 60
PAYLOAD = bytes(128 << 10)


async def fill_and_recover(fleet):
    cluster = JetStreamCluster(fleet, 1).start(jetstream="max_file_store: 1GB")
    async with cluster.client() as js:
        await create_streams(js)
        await js.create_stream("PLANS", allow_msg_schedules=True)
        await js.create_stream("COPY", sources=[{"name": "DEAD", "filter_subject": "JOBS.last"}])
        await js.create_stream("FILLER")
        await js.publish("PLANS.a", PAYLOAD, "Nats-Schedule: @every 1s", "Nats-Schedule-Target: PLANS.b")
        for subject in ["JOBS.a"] * (LETTERS - 1) + ["JOBS.last"]:
            await js.publish(subject, PAYLOAD)
        while "error" not in await js.publish("FILLER.a", PAYLOAD):
            pass
        await respond(js, *[b"+TERM"] * LETTERS)
        for text in ("to 'DEAD' are stuck", "the schedules of stream PLANS are delayed"):
            await eventually(lambda text=text: text in fleet["n1"].log_text(), what=text)
    async with cluster.start(jetstream="max_file_store: 1GB").client() as js:
        fired = (await eventually(lambda: js.try_api("STREAM.INFO.PLANS")))["state"]["last_seq"]
        await eventually(lambda: js.try_api("STREAM.PURGE.FILLER"))
        for stream, count in (("JOBS", 0), ("DEAD", LETTERS), ("COPY", 1)):
            await js.wait_for_messages(stream, count)
        await eventually(lambda: js.try_api("STREAM.MSG.GET.PLANS", seq=fired + 1))


async def test_features_continue_after_a_full_disk(fleet):
    (fleet.folder / "n1").mkdir()
    with small_disk(fleet.folder / "n1", megabytes=64):
        try:
            await fill_and_recover(fleet)
        finally:
            print(fleet.logs())
            fleet.kill("n1")
