"""Payloads that are written once, on several stream workers, under power cuts."""

import itertools
from base64 import b64decode

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster

STREAMS = ("A", "B", "C")
BURST = 64


def payload(stream, number):
    return f"{stream}{number:07}".encode() * 8192


async def publish_bursts(js, acked, numbers):
    """Publish to all streams, and record each acknowledged number by stream and sequence."""
    while True:
        burst = [(stream, next(numbers)) for stream in STREAMS for _ in range(BURST)]
        sent = {await js.send(f"{stream}.new", payload(stream, number)): number for stream, number in burst}
        while sent:
            reply = await js.client.expect_message(within_s=60)
            ack = reply.json()
            assert "error" not in ack
            acked[ack["stream"], ack["seq"]] = sent.pop(reply.subject)


@pytest.mark.parametrize("workers", [1, 4])
async def test_acknowledged_messages_in_payload_files_survive_power_cuts(tmp_path, workers):
    more, acked, numbers = f"fleet {{ stream_workers: {workers} }}", {}, itertools.count()
    async with jetstream_cluster(tmp_path, more=more, power_may_fail=True) as cluster:
        async with cluster.client("n1") as js:
            for stream in STREAMS:
                await js.create_stream_when_ready(stream, num_replicas=3)
        for _ in range(2):
            for stream in STREAMS:
                await cluster.wait_caught_up(stream, via="n1")
            known, wanted = set(tmp_path.rglob("*.payloads")), len(acked) + 3 * BURST
            async with cluster.client("n1") as js, trio.open_nursery() as nursery:
                nursery.start_soon(publish_bursts, js, acked, numbers)

                def has_new_files(known=known, wanted=wanted):
                    return len(acked) >= wanted and set(tmp_path.glob("*/jetstream/log/*.payloads")) - known

                await eventually(has_new_files, within_s=90)
                nursery.cancel_scope.cancel()
            await cluster.kill(*cluster.names)
            for power in cluster.power.values():
                power.cut_power()
            await cluster.start(*cluster.names)
        for stream in STREAMS:
            await cluster.wait_caught_up(stream, via="n1")
        async with cluster.client("n1") as js:
            for (stream, seq), number in acked.items():
                stored = await js.api(f"STREAM.MSG.GET.{stream}", seq=seq)
                assert b64decode(stored["message"]["data"]) == payload(stream, number)
        assert not any("damaged" in server.log_text() for server in cluster.servers.values())
