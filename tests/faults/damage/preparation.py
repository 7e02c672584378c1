"""Builds stores with a history. Runs start from copies of them."""

from __future__ import annotations

import copy
import shutil
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from tests.faults.damage import streams
from tests.faults.damage.cells import Moment, Role, Setting, StreamPlan
from tests.faults.damage.files import History, copy_store, unknown_files
from tests.faults.damage.nodes import DAMAGED, INTACT, LAGGING, SEGMENT_BYTES, SETTLE_S, Nodes, insist, nodes_in
from tests.faults.damage.streams import Ledger
from tests.kit.direct_gets import try_exchange
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient

Step = Callable[[JetStreamClient, Ledger], Awaitable[None]]


@dataclass
class Past:
    """What has happened to the stores in `directory`. Streams are listed in the order of their creation."""

    directory: Path
    ledgers: list[Ledger]
    copies: list[Path]
    """Earlier states of the store that will be damaged."""

    def history(self) -> History:
        return History(self.directory / DAMAGED / "jetstream", self.copies)

    def take_copy(self) -> None:
        target = self.directory / f"copy-{len(self.copies)}"
        copy_store(self.history().store, target)
        self.copies.append(target)
        for ledger in self.ledgers:
            ledger.copied = max(ledger.messages, default=0)

    def stream_directory(self, name: str) -> Path:
        """Groups are numbered in the order of their creation."""
        groups = sorted((self.history().store / "streams").iterdir(), key=lambda path: int(path.name))
        assert len(groups) >= len(self.ledgers), f"some streams have no directory: {groups}"
        return groups[[ledger.name for ledger in self.ledgers].index(name)]

    def clone_for(self, nodes: Nodes) -> Past:
        """Give `nodes` copies of the stores."""
        for name in nodes.names:
            shutil.copytree(self.directory / name, nodes.directory / name)
        nodes.renew_stamps()
        return Past(nodes.directory, copy.deepcopy(self.ledgers), list(self.copies))


async def for_each_stream(nodes: Nodes, past: Past, *steps: Step, via: str = DAMAGED) -> None:
    """Take these steps in all streams at once."""

    async def take_steps(ledger: Ledger) -> None:
        async with nodes.client(via) as js:
            for step in steps:
                await step(js, ledger)

    async with trio.open_nursery() as nursery:
        for ledger in past.ledgers:
            nursery.start_soon(take_steps, ledger)


async def prepare(directory: Path, setting: Setting, plans: Sequence[StreamPlan]) -> Past:
    """Fill stores over three starts, each of which begins new blocks. The lagging node misses most of the last."""
    past = Past(directory, [Ledger(plan) for plan in plans], [])
    async with nodes_in(directory, setting) as nodes:
        await nodes.start(*nodes.names)
        await nodes.wait_healthy(*nodes.names)
        past.take_copy()
        async with nodes.client(DAMAGED) as js:
            for ledger in past.ledgers:
                await streams.create(js, ledger)
            await insist(js, "STREAM.CREATE.FILLER", name="FILLER", max_msgs=1, placement={"tags": [DAMAGED]})
        for _ in range(2):
            await for_each_stream(nodes, past, streams.publish, streams.work, streams.update)
            await nodes.wait_healthy(*nodes.names)
            await nodes.stop(*nodes.names)
            past.take_copy()
            await nodes.start(*nodes.names)
        await nodes.wait_healthy(*nodes.names)
        if setting.is_clustered:
            await nodes.stop(LAGGING)
        await wait_compressed(past)
        await write_tail(nodes, past)
        if setting.is_clustered:
            await nodes.kill(INTACT)
        await (nodes.kill if setting.moment is Moment.KILLED else nodes.stop)(DAMAGED)
    unknown = unknown_files(past.history().store)
    assert not unknown, f"the store holds files that are missing from KINDS in tests/faults/damage/files.py: {unknown}"
    return past


async def wait_compressed(past: Past) -> None:
    """Wait for a compressed block in each stream that has compression. It is written in the background."""
    directories = [past.stream_directory(ledger.name) for ledger in past.ledgers if ledger.plan.is_compressed]
    await eventually(
        lambda: all(any(directory.glob("*.s2")) for directory in directories), within_s=SETTLE_S, what="compression"
    )


async def write_tail(nodes: Nodes, past: Past) -> None:
    """Assign the roles. Then write messages, acks and updates to each of the last two WAL segments."""

    async def assign_role(js: JetStreamClient, ledger: Ledger) -> None:
        if ledger.plan.role.has_other_copies:
            await streams.lead(js, ledger, DAMAGED if ledger.plan.role is Role.LEADER else INTACT)

    if nodes.setting.is_clustered:
        await nodes.lead_meta_group(INTACT if nodes.setting.is_encrypted else DAMAGED)
    await for_each_stream(nodes, past, assign_role)
    past.take_copy()
    await for_each_stream(nodes, past, streams.publish, streams.work, streams.update)
    async with nodes.client(DAMAGED) as js:

        async def fill() -> bool:
            answer = await try_exchange(js, "FILLER", b"f" * (SEGMENT_BYTES // 16), within_s=SETTLE_S)
            return bool(answer and answer.payload and "error" not in answer.json())

        for _ in range(16):
            await eventually(fill, within_s=SETTLE_S, what="a PubAck from FILLER")
    past.take_copy()
    await for_each_stream(nodes, past, streams.publish, streams.work, streams.update)
