"""Whoever was told that a message is stored finds it again, whichever process is killed meanwhile."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import Asker
from tests.kit.rawclient import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

AT_ONCE = 10_000
BATCH = 50
ENOUGH = 2_000
ROLE = "nf-jetstream"


def config(folder: Path) -> str:
    """A node that keeps streams in a folder that outlives it."""
    return f'jetstream {{ store_dir: "{folder}" }}\nserver_name: n1\n'


def role_pid(server: Server) -> int:
    """The process that keeps the streams; 0 when there is none."""
    for pid in server.descendants():
        try:
            if Path(f"/proc/{pid}/comm").read_text().strip() == ROLE:
                return pid
        except FileNotFoundError:
            continue
    return 0


class Publisher:
    """Publishes numbers, many at a time, and notes which of them were acknowledged."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._next = 0
        self.acked: set[int] = set()

    @property
    def attempted(self) -> int:
        """Numbers below this one were sent, perhaps in vain."""
        return self._next

    async def run(self) -> None:
        """Publishes for ever; a connection that is lost is made again."""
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


async def stored(server: Server) -> list[int]:
    """Every number that the stream holds, read one after another."""
    async with raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        await eventually(js.is_served, what="the JetStream API")
        count = (await js.state("KEPT"))["messages"]
        # It outlives pauses between two batches.
        consumer = {"name": "READER", "ack_policy": "none", "inactive_threshold": 60_000_000_000}
        await js.api("CONSUMER.CREATE.KEPT.READER", stream_name="KEPT", config=consumer)
        found: list[int] = []
        while len(found) < count:
            # Who asks for a million at once is cut off: it cannot read as fast as it gets them.
            wanted = min(count - len(found), AT_ONCE)
            await js.pull("KEPT", "READER", str(wanted))
            found += [int((await js.received()).payload) for _ in range(wanted)]
        await js.api("CONSUMER.DELETE.KEPT.READER")
        return found


async def make_stream(server: Server) -> None:
    async with raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        await js.stream("KEPT")


def check(found: list[int], acked: set[int]) -> None:
    """Nothing is lost, nothing is there twice."""
    assert not acked - set(found), f"lost {len(acked - set(found))} of {len(acked)} acknowledged messages"
    assert len(found) == len(set(found))


async def test_a_killed_role_loses_nothing(tmp_path: Path) -> None:
    async with running_server(ServerKind.OURS, config=config(tmp_path)) as server:
        await make_stream(server)
        publisher = Publisher(server)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            for strike in (1, 2):
                wanted = strike * ENOUGH
                await eventually(
                    lambda wanted=wanted: len(publisher.acked) > wanted, within_s=60, what="acknowledgements"
                )
                victim = role_pid(server)
                os.kill(victim, signal.SIGKILL)
                await eventually(lambda victim=victim: role_pid(server) not in (0, victim), what="the role to be back")
            wanted = len(publisher.acked) + ENOUGH
            await eventually(lambda: len(publisher.acked) > wanted, within_s=60, what="acknowledgements afterwards")
            nursery.cancel_scope.cancel()
        check(await stored(server), publisher.acked)


async def test_a_killed_node_loses_nothing(tmp_path: Path) -> None:
    async with running_server(ServerKind.OURS, config=config(tmp_path)) as server:
        await make_stream(server)
        publisher = Publisher(server)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            await eventually(lambda: len(publisher.acked) > ENOUGH, within_s=60, what="acknowledgements")
            server.kill()
            nursery.cancel_scope.cancel()
        async with running_server(ServerKind.OURS, config=config(tmp_path)) as again:
            check(await stored(again), publisher.acked)


async def test_a_restart_keeps_streams_consumers_and_their_places(tmp_path: Path) -> None:
    async with running_server(ServerKind.OURS, config=config(tmp_path)) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        made = await js.stream("KEPT", max_msgs=100)
        for number in range(5):
            await js.publish("KEPT.a", str(number).encode())
        await js.consumer("KEPT", "C")
        await js.pull("KEPT", "C", "2")
        first, _ = await js.received(), await js.received()
        await js.ack(first)
    async with running_server(ServerKind.OURS, config=config(tmp_path)) as again, raw_client(again) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        info = await js.api("STREAM.INFO.KEPT")
        assert (info["created"], info["config"]) == (made["created"], made["config"])
        assert (info["state"]["messages"], info["state"]["consumer_count"]) == (5, 1)
        consumer = await js.api("CONSUMER.INFO.KEPT.C")
        assert consumer["ack_floor"]["stream_seq"] == 1
        assert json.loads((await js.ask("KEPT.a", b"6")).payload)["seq"] == 6
