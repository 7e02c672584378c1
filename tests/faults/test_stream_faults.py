"""Acknowledged messages survive a kill of the JetStream role or of the whole node."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

PULL_BATCH = 10_000
BATCH = 50
ACKS_BETWEEN_KILLS = 2_000
ROLE = "nf-jetstream"


def config(folder: Path) -> str:
    """Return the configuration of a node with a persistent store directory."""
    return f'jetstream {{ store_dir: "{folder}" }}\nserver_name: n1\n'


def role_pid(server: Server) -> int:
    """Return the PID of the JetStream role, or 0 if it is not running."""
    return server.find_role_pid(ROLE) or 0


class Publisher:
    """Publishes consecutive numbers in batches and records which were acknowledged."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._next = 0
        self.acked: set[int] = set()

    @property
    def attempted(self) -> int:
        """All numbers below this one were sent, but not necessarily stored."""
        return self._next

    async def run(self) -> None:
        """Publish until cancelled, reconnecting as needed."""
        while True:
            try:
                async with raw_client(self._server) as client:
                    await client.connect(headers=True, no_responders=True)
                    await client.subscribe("_INBOX.acks.*")
                    while True:
                        await self._publish(client)
            except (OSError, AssertionError, ValueError):
                await trio.lowlevel.checkpoint()

    async def _publish(self, client: RawClient) -> None:
        numbers = range(self._next, self._next + BATCH)
        self._next += BATCH
        lines = (f"PUB KEPT.a _INBOX.acks.{number} {len(str(number))}\r\n{number}\r\n" for number in numbers)
        await client.send("".join(lines).encode())
        with trio.move_on_after(1):
            for _ in numbers:
                message = await client.expect_message()
                if message.payload.startswith(b'{"stream"'):
                    self.acked.add(int(message.subject.rpartition(".")[2]))


async def read_stored(server: Server) -> list[int]:
    """Return all numbers in the stream, in order."""
    async with raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        await eventually(js.is_available, what="the JetStream API")
        count = (await js.state("KEPT"))["messages"]
        # The consumer must survive pauses between batches.
        consumer = {"name": "READER", "ack_policy": "none", "inactive_threshold": 60_000_000_000}
        await js.api("CONSUMER.CREATE.KEPT.READER", stream_name="KEPT", config=consumer)
        values: list[int] = []
        while len(values) < count:
            # Pull in batches: one huge pull would disconnect this client as a slow consumer.
            batch = min(count - len(values), PULL_BATCH)
            await js.pull("KEPT", "READER", str(batch))
            values += [int((await js.next_delivery()).payload) for _ in range(batch)]
        await js.api("CONSUMER.DELETE.KEPT.READER")
        return values


async def make_stream(server: Server) -> None:
    async with raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        await js.create_stream("KEPT")


def check_no_loss(values: list[int], acked: set[int]) -> None:
    """Assert that no acknowledged message is missing and that none is duplicated."""
    assert not acked - set(values), f"lost {len(acked - set(values))} of {len(acked)} acknowledged messages"
    assert len(values) == len(set(values))


async def test_no_loss_when_role_is_killed(tmp_path: Path) -> None:
    async with running_server(ServerKind.NATSFLEET, config=config(tmp_path)) as server:
        await make_stream(server)
        publisher = Publisher(server)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            for cycle in (1, 2):
                target = cycle * ACKS_BETWEEN_KILLS
                await eventually(
                    lambda target=target: len(publisher.acked) > target, within_s=60, what="acknowledgements"
                )
                victim = role_pid(server)
                os.kill(victim, signal.SIGKILL)
                await eventually(lambda victim=victim: role_pid(server) not in (0, victim), what="the role to restart")
            target = len(publisher.acked) + ACKS_BETWEEN_KILLS
            await eventually(lambda: len(publisher.acked) > target, within_s=60, what="acknowledgements afterwards")
            nursery.cancel_scope.cancel()
        check_no_loss(await read_stored(server), publisher.acked)


async def test_no_loss_when_node_is_killed(tmp_path: Path) -> None:
    async with running_server(ServerKind.NATSFLEET, config=config(tmp_path)) as server:
        await make_stream(server)
        publisher = Publisher(server)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            await eventually(lambda: len(publisher.acked) > ACKS_BETWEEN_KILLS, within_s=60, what="acknowledgements")
            server.kill()
            nursery.cancel_scope.cancel()
        async with running_server(ServerKind.NATSFLEET, config=config(tmp_path)) as restarted:
            check_no_loss(await read_stored(restarted), publisher.acked)


async def test_restart_preserves_streams_and_consumer_state(tmp_path: Path) -> None:
    async with running_server(ServerKind.NATSFLEET, config=config(tmp_path)) as server, raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        created = await js.create_stream("KEPT", max_msgs=100)
        for number in range(5):
            await js.publish("KEPT.a", str(number).encode())
        await js.create_consumer("KEPT", "C")
        await js.pull("KEPT", "C", "2")
        first, _ = await js.next_delivery(), await js.next_delivery()
        await js.ack(first)
    async with (
        running_server(ServerKind.NATSFLEET, config=config(tmp_path)) as restarted,
        raw_client(restarted) as client,
    ):
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        info = await js.api("STREAM.INFO.KEPT")
        assert (info["created"], info["config"]) == (created["created"], created["config"])
        assert (info["state"]["messages"], info["state"]["consumer_count"]) == (5, 1)
        consumer = await js.api("CONSUMER.INFO.KEPT.C")
        assert consumer["ack_floor"]["stream_seq"] == 1
        assert json.loads((await js.request("KEPT.a", b"6")).payload)["seq"] == 6
