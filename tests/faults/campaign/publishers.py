"""Unthrottled publishers, each with one connection, that fail over to another node."""

from __future__ import annotations

import itertools
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from tests.faults.campaign.ledger import Ledger
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.raw_client import RawClient, raw_client

PER_NODE = 3
BATCH = 100
"""Messages in flight per publisher."""
TIMEOUT_S = 2.0
"""A publisher fails over if a batch is not answered within this time."""
BACKOFF_S = 0.1
"""Delay after a batch in which nothing was acknowledged."""
PROGRESS_TIMEOUT_S = 60.0
RESPONSE = re.compile(rb"MSG _INBOX\.\d+\.(\d+) [^\r]+\r\n([^\r]*)\r\n")


class Publisher:
    """Publishes `NUMBER-COUNT` to `KEPT.NUMBER`, using each count once."""

    def __init__(self, number: int, cluster: JetStreamCluster, ledger: Ledger) -> None:
        self._number = number
        self._cluster = cluster
        self._ledger = ledger
        self._buffer = b""

    async def run(self) -> None:
        """Publish until cancelled."""
        names = self._cluster.names
        for attempt in itertools.count(self._number):
            server = self._cluster.servers.get(names[attempt % len(names)])
            if server is None:
                await trio.lowlevel.checkpoint()
                continue
            try:
                async with raw_client(server) as client:
                    await client.connect(headers=True, no_responders=True)
                    await client.subscribe(f"_INBOX.{self._number}.*")
                    self._buffer = b""
                    while await self._publish(client):
                        pass
            except (OSError, AssertionError, ValueError, trio.BrokenResourceError, trio.ClosedResourceError):
                await trio.lowlevel.checkpoint()

    async def _publish(self, client: RawClient) -> bool:
        """Send a batch and record its acks. Return False if any response is missing at the timeout."""
        publisher_id, first = self._number, self._ledger.attempted[self._number]
        self._ledger.attempted[publisher_id] += BATCH
        batch = (f"{publisher_id}-{count}" for count in range(first, first + BATCH))
        lines = (
            f"PUB KEPT.{publisher_id} _INBOX.{publisher_id}.{text.partition('-')[2]} {len(text)}\r\n{text}\r\n"
            for text in batch
        )
        outstanding, acked = set(range(first, first + BATCH)), 0
        with trio.move_on_after(TIMEOUT_S):
            await client.send("".join(lines).encode())
            while outstanding:
                responses = await self._read_responses(client)
                stored = {count for count, text in responses if b'"seq"' in text and b'"error"' not in text}
                self._ledger.acked.update((publisher_id, count) for count in stored)
                outstanding -= {count for count, _ in responses}
                acked += len(stored)
        if acked == 0:
            with trio.move_on_after(BACKOFF_S):
                await self._read_responses(client)
        return not outstanding

    async def _read_responses(self, client: RawClient) -> list[tuple[int, bytes]]:
        """Read from the socket and return the complete responses as (count, payload)."""
        data = await client.stream.receive_some(1 << 16)
        if not data:
            raise trio.BrokenResourceError("the server closed the connection")
        if b"PING\r\n" in data:
            await client.send(b"PONG\r\n")
        text, responses, end = self._buffer + data, [], 0
        for match in RESPONSE.finditer(text):
            responses.append((int(match[1]), match[2]))
            end = match.end()
        self._buffer = text[end:]
        return responses


@asynccontextmanager
async def run_publishers(cluster: JetStreamCluster) -> AsyncIterator[Ledger]:
    """Run three publishers per node for the duration of the block, and yield their ledger."""
    count = PER_NODE * len(cluster.names)
    ledger = Ledger(count)
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(Publisher(number, cluster, ledger).run)
        yield ledger
        nursery.cancel_scope.cancel()


async def wait_for_acks(ledger: Ledger, *, count: int, after: str) -> None:
    """Wait until `count` more messages are acknowledged."""
    target = len(ledger.acked) + count
    await eventually(
        lambda: len(ledger.acked) >= target, within_s=PROGRESS_TIMEOUT_S, what=f"acknowledgements after {after}"
    )
