"""Reads a whole stream from every replica and through every node."""

from __future__ import annotations

import re

import trio

from tests.faults.campaign.ledger import Ledger, Value
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server

BATCH = 50_000
READ_TIMEOUT_S = 60.0
MESSAGE = re.compile(rb"\r\n(\d+)-(\d+)\r\n")
END = re.compile(rb"NATS/1\.0 (\d+)[^\r]*\r\n(?:Nats-Num-Pending: (\d+)\r\nNats-Last-Sequence: (\d+)\r\n)?\r\n\r\n")


async def read_stream(server: Server) -> list[Value]:
    """Read all messages through this server with direct gets."""
    values: list[Value] = []
    next_seq, pending = 1, 1
    async with raw_client(server) as client:
        await client.connect(headers=True, no_responders=True)
        await client.subscribe("_INBOX.read")
        with trio.fail_after(READ_TIMEOUT_S):
            while pending:
                request = b'{"seq": %d, "batch": %d, "no_hdr": true}' % (next_seq, BATCH)
                await client.send(b"PUB $JS.API.DIRECT.GET.KEPT _INBOX.read %d\r\n%b\r\n" % (len(request), request))
                data = bytearray()
                while (end := END.search(data, max(0, len(data) - (1 << 17)))) is None:
                    data += await client.stream.receive_some(1 << 16)
                assert end[1] == b"204", f"expected messages from {next_seq} on, got {bytes(end[0])!r}"
                values += [(int(number), int(count)) for number, count in MESSAGE.findall(data)]
                pending, next_seq = int(end[2]), int(end[3]) + 1
    return values


async def verify_all_nodes(cluster: JetStreamCluster, ledger: Ledger, *, replicas: int) -> str:
    """Assert that every node returns all acknowledged messages and no unexpected or duplicate ones. Return a report.

    Each replica is made leader in turn, so that it serves its own data.
    """
    await cluster.wait_caught_up("KEPT", via="n1", count=replicas)
    info = await cluster.cluster_info("KEPT", via="n1")
    members = sorted([info["leader"], *(replica["name"] for replica in info["replicas"])])
    results = {}
    for name in cluster.names:
        if name in members:
            await cluster.transfer_leadership("KEPT", to=name, via=name)
        results[name] = ledger.verify(await read_stream(cluster.servers[name]))
    report = "\n".join(f"{name}{' (member)' if name in members else ''}: {result}" for name, result in results.items())
    assert not any(results.values()), f"\n{report}"
    return report
