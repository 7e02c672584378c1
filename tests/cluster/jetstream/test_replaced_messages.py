"""What a later message on the same subject supersedes, also after a change of leader."""

from tests.kit.eventually import pace
from tests.simulator.scenarios import simulated, simulated_cluster


@simulated
async def test_reset_consumer_of_last_per_subject_gets_no_old_revisions():
    async with simulated_cluster() as cluster:
        async with cluster.client() as js:
            await js.create_stream("S", num_replicas=3)
            for key in "abbcb":
                await js.publish(f"S.{key}", b"old")
            await js.create_consumer("S", "c", deliver_policy="last_per_subject", filter_subject="S.*")
            await js.pull("S", "c")
            await js.ack(await js.next_delivery())
            for text in (b"old", b"new"):
                await js.publish("S.b", text)
                await js.publish("S.c", text)
            assert (await js.api("CONSUMER.RESET.S.c"))["num_pending"] == 2
        await cluster.kill(*cluster.names)
        await cluster.start().wait_ready()
        async with cluster.client() as js:
            await js.wait_for_consumer_interest("S", "c")
            await js.publish("S.a", b"later")
            await js.pull("S", "c", {"batch": 3})
            assert [(await js.next_delivery()).payload for _ in range(3)] == [b"new", b"new", b"later"]


@simulated
async def test_scheduled_message_replaces_the_schedule_on_its_target():
    async with simulated_cluster() as cluster, cluster.client() as js:
        await js.create_stream("S", num_replicas=3, allow_msg_schedules=True)
        await js.publish("S.old", b"", "Nats-Schedule: @every 5s", "Nats-Schedule-Target: S.out")
        await js.publish("S.new", b"", "Nats-Schedule: @at 2001-01-01T00:00:00Z", "Nats-Schedule-Target: S.old")
        await pace(12, why="the replaced schedule would fire twice")
        assert (await js.api("STREAM.INFO.S", subjects_filter=">"))["state"]["subjects"].keys() == {"S.old"}
