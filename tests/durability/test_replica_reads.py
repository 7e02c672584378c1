"""Direct gets from replicas without a leader and from mirrors."""

from tests.kit.direct_gets import STALE, try_direct_get
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get

DENY = {"natsfleet.stale_reads": "deny"}
NO_RESPONDERS = b"NATS/1.0 503\r\n"


async def answer_with(js, stream, header):
    """Repeat a direct get until the answer's headers contain `header`."""

    async def matching_answer():
        answer = await try_direct_get(js, f"{stream}.{stream}.new", within_s=5)
        return answer if answer and header in answer.header else None

    return await eventually(matching_answer, within_s=RECOVERY_S, what=f"an answer with {header}")


async def test_last_replica_answers_unless_forbidden(fleet):
    cluster = JetStreamCluster(fleet).start(jetstream="max_outstanding_catchup: 1M")
    await cluster.seed("STRICT", num_replicas=3, allow_direct=True, metadata=DENY)
    await cluster.seed("KV", num_replicas=3, allow_direct=True)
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


async def test_mirror_answers_for_its_origin_unless_forbidden(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed("KV", allow_direct=True)
    async with cluster.client() as js:
        await js.create_stream("COPY", subjects=[], mirror={"name": "KV"}, allow_direct=True)
        assert STALE + b": mirror" in (await answer_with(js, "KV", b"Nats-Stream: COPY")).header
        assert STALE not in (await answer_with(js, "KV", b"Nats-Stream: KV")).header
        assert STALE not in (await js.request("$JS.API.DIRECT.GET.COPY.KV.new")).header

        origin = {"name": "KV", "subjects": ["KV.>"], "allow_direct": True}
        await js.expect_api_error("STREAM.UPDATE.KV", 10052, **origin, metadata={"natsfleet.stale_reads": "no"})
        await js.api("STREAM.UPDATE.KV", **origin, metadata=DENY)
        for _ in range(30):
            assert b"Nats-Stream: KV" in (await js.request("$JS.API.DIRECT.GET.KV.KV.new")).header

        await js.api("STREAM.DELETE.KV")
        await answer_with(js, "KV", b"Nats-Stream: COPY")
        await js.api("STREAM.DELETE.COPY")
        await answer_with(js, "KV", NO_RESPONDERS)
