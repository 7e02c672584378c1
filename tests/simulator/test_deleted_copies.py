"""A copy that is deleted leaves no durable consumer behind, for which its origin would keep messages."""

from tests.kit.eventually import eventually, pace
from tests.simulator.scenarios import simulated, simulated_cluster

OUTAGE_S = 100


async def wait_for_state(js, stream, **expected):
    async def has_state():
        return expected.items() <= (await js.try_api(f"STREAM.INFO.{stream}")).get("state", {}).items()

    await eventually(has_state, within_s=200, poll_s=1, what=f"{stream} to have {expected}")


@simulated
async def test_consumer_is_deleted_once_its_origin_returns():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream("JOBS", retention="interest")
        host = (await js.api("STREAM.INFO.JOBS"))["cluster"]["leader"]
        other = next(name for name in cluster.names if name != host)
        async with cluster.client(other) as admin:
            await admin.create_stream("COPY", sources=[{"name": "JOBS"}], num_replicas=3)
            await cluster.transfer_leadership("COPY", to=other, via=other)

            async def count_messages():
                await admin.publish("JOBS.a")
                return (await admin.state("COPY"))["messages"]

            await eventually(count_messages, within_s=30, poll_s=0.5)
            with cluster.isolate(host):
                await eventually(lambda: admin.try_api("STREAM.DELETE.COPY", within_s=20), within_s=60)
                await pace(OUTAGE_S, why="the outage outlasts the first attempts to delete the consumer")

            async def has_no_consumer():
                return (await admin.try_api("STREAM.INFO.JOBS")).get("state", {}).get("consumer_count") == 0

            await eventually(has_no_consumer, within_s=OUTAGE_S, poll_s=1)


@simulated
async def test_consumer_is_deleted_although_all_nodes_stop_before_its_origin_returns():
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("JOBS", retention="interest")
            await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "JOBS"}, num_replicas=3)
            await js.api("STREAM.CREATE.KEPT", name="KEPT", mirror={"name": "JOBS"}, num_replicas=3)
            await wait_for_state(js, "JOBS", consumer_count=2)
            host = (await js.api("STREAM.INFO.JOBS"))["cluster"]["leader"]
        await cluster.kill(host)
        others = [name for name in cluster.names if name != host]
        async with cluster.client(others[0]) as js:

            async def is_deleted():
                await js.try_api("STREAM.DELETE.COPY")
                return (await js.try_api("STREAM.NAMES")).get("streams") == ["JOBS", "KEPT"]

            await eventually(is_deleted, within_s=60, poll_s=1)
        await cluster.stop(*others)
        await cluster.start().wait_ready()
        async with cluster.client("n1") as js:
            await wait_for_state(js, "JOBS", consumer_count=1)
            await js.publish("JOBS.a")
            await js.wait_for_messages("KEPT", 1)
            await wait_for_state(js, "JOBS", messages=0)
