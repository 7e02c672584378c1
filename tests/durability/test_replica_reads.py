"""Direct gets from replicas without a leader and from mirrors."""

from tests.cluster.jetstream.test_remote_requests import start_supercluster
from tests.kit.direct_gets import STALE, try_direct_get
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get

ALLOW = {"natsfleet.stale_reads": "allow"}
DENY = {"natsfleet.stale_reads": "deny"}
NO_RESPONDERS = b"NATS/1.0 503\r\n"


async def answer_with(js, stream, header):
    """Repeat a direct get until the answer's headers contain `header`."""

    async def matching_answer():
        answer = await try_direct_get(js, f"{stream}.{stream}.new", within_s=5)
        return answer if answer and header in answer.header else None

    return await eventually(matching_answer, within_s=RECOVERY_S, what=f"an answer with {header}")


async def test_last_replica_answers_only_if_the_stream_allows_it(fleet):
    cluster = JetStreamCluster(fleet).start(jetstream="max_outstanding_catchup: 1M")
    await cluster.seed("STRICT", num_replicas=3, allow_direct=True)
    await cluster.seed("KV", num_replicas=3, allow_direct=True, metadata=ALLOW)
    await cluster.wait_healthy()
    async with cluster.client() as js:
        leader = (await eventually(lambda: js.try_api("STREAM.INFO.KV"), within_s=RECOVERY_S))["cluster"].get("leader")
    survivor = next(name for name in cluster.names if name != leader)
    for name in set(cluster.names) - {survivor}:
        fleet.kill(name)
    async with cluster.client(survivor) as js:
        assert (await answer_with(js, "KV", STALE + b": no-leader")).payload.startswith(b"order ")
        await answer_with(js, "STRICT", b"503 No Leader")

    async def is_counted():
        lines = (await get(fleet[survivor], "/metrics")).text.splitlines()
        counters = [line for line in lines if line.startswith("natsfleet_jetstream_") and "_reads_total" in line]
        return sum(float(line.split()[-1]) > 0 for line in counters) == 2

    await eventually(is_counted, within_s=RECOVERY_S)


async def check_only_origin_answers(js):
    async def is_answered_by_origin():
        answer = await try_direct_get(js, "S.S.new", within_s=5)
        return answer is not None and b"Nats-Stream: S\r\n" in answer.header and STALE not in answer.header

    async def is_always_answered_by_origin():
        return all([await is_answered_by_origin() for _ in range(30)])

    await eventually(is_always_answered_by_origin, within_s=RECOVERY_S, what="answers of the origin alone")


async def test_mirror_answers_only_for_an_origin_in_another_cluster(fleet):
    origin = {"name": "S", "subjects": ["S.>"], "allow_direct": True, "placement": {"tags": ["e1"]}}
    await start_supercluster(fleet, "e1", "e2", "w1", allow_direct=True, placement={"tags": ["e1"]})
    async with jetstream_client(fleet["e1"], "app") as near, jetstream_client(fleet["w1"], "app") as far:
        await near.wait_for_stream_interest("S.new")
        await near.publish("S.new")
        await near.create_stream("COPY", subjects=[], mirror={"name": "S"}, placement={"tags": ["w1"]})
        assert STALE + b": mirror" in (await answer_with(far, "S", b"Nats-Stream: COPY")).header
        await check_only_origin_answers(near)

        await near.expect_api_error("STREAM.UPDATE.S", 10052, **origin, metadata={"natsfleet.stale_reads": "no"})
        for change in ({"metadata": DENY}, {"placement": {"tags": ["w1"]}}):
            await near.api("STREAM.UPDATE.S", **origin | change)
            await check_only_origin_answers(far)
            await eventually(lambda: near.try_api("STREAM.UPDATE.S", **origin), within_s=RECOVERY_S)
            await answer_with(far, "S", b"Nats-Stream: COPY")

        await near.api("STREAM.DELETE.S")
        await answer_with(far, "S", NO_RESPONDERS)
