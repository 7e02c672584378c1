"""Damages the files of some cells in one deployment, and judges what becomes of their streams."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from tests.faults.damage import streams
from tests.faults.damage.cells import Cell, Moment
from tests.faults.damage.files import Scope
from tests.faults.damage.nodes import DAMAGED, INTACT, LAGGING, SETTLE_S, Nodes, ask, insist, nodes_in
from tests.faults.damage.preparation import Past, Step, for_each_stream, write_tail
from tests.faults.damage.streams import READERS, WORKER, Ledger, Reading
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerError

ELECTION_S: Final = 3.0
"""How long the damaged and the lagging node get to elect a leader. The election timeout is 1 to 2 s."""
LOG_LINES_MAX: Final = 40
ROUTINE: Final = re.compile(r"\[INF\]|Plaintext passwords|connect to route")


@dataclass
class Outcome:
    """What became of one stream."""

    files: list[str] = field(default_factory=list)
    """The damaged files that the stream may depend on."""
    faults: list[str] = field(default_factory=list)
    """Events that no damage excuses."""
    losses: list[str] = field(default_factory=list)
    """What is missing of the acknowledged state, unless the stream lists it as lost."""
    older_losses: list[str] = field(default_factory=list)
    """Those of `losses` that the last copy of the store already held."""
    errors: list[str] = field(default_factory=list)
    """The errors in the damaged node's log that name the stream or the file."""
    log: str = ""


class Run:
    """One deployment. `outcomes` has an entry per stream."""

    def __init__(self, nodes: Nodes, past: Past, cells: Sequence[Cell]) -> None:
        self._nodes = nodes
        self._past = past
        self._cells = cells
        self.outcomes = {ledger.name: Outcome() for ledger in past.ledgers}

    async def perform(self) -> None:
        try:
            await self._damage_and_recover()
        except* ServerError as failures:
            self._on_refusal(str(next(_leaves(failures))).partition("\n")[0])
        except* AssertionError as failures:
            for outcome in self.outcomes.values():
                outcome.faults.append(str(next(_leaves(failures))))
        for name, outcome in self.outcomes.items():
            outcome.errors = self._errors_about(name)
            outcome.log = "\n".join(self._excerpt(node, name) for node in self._nodes.names)

    async def _damage_and_recover(self) -> None:
        nodes, setting = self._nodes, self._nodes.setting
        others = (INTACT,) if setting.is_clustered else ()
        if setting.moment is not Moment.RUNNING:
            self._damage()
            await self._recover(start=(DAMAGED,))
            return
        await nodes.start(DAMAGED, *others)
        await write_tail(nodes, self._past)
        self._damage()
        await self._check_each(self._publish_if_possible, self._read_once)
        await nodes.kill(*others)
        if self._cells[0].kind.scope is Scope.STREAM:
            # A running node reads these files, so it must repair them without a restart.
            await self._recover(start=())
            await nodes.kill(DAMAGED)
            await nodes.start(DAMAGED)
            await self._verify()
        else:
            await nodes.kill(DAMAGED)
            await self._recover(start=(DAMAGED,))

    def _damage(self) -> None:
        history, targets = self._past.history(), dict[Path, Cell]()
        for cell in self._cells:
            is_in_stream = cell.kind.scope is Scope.STREAM
            directory = self._past.stream_directory(cell.stream.name) if is_in_stream else history.store
            path = cell.kind.find(directory, history)
            targets[path] = cell
            self.outcomes[cell.stream.name].files.append(str(path.relative_to(history.store)))
        for path, cell in targets.items():
            cell.damage.apply(path, history, random.Random(f"{cell.run} {cell.kind.name}"))

    async def _recover(self, *, start: Sequence[str]) -> None:
        """Let the damaged node's vote decide first, and only then start the node that has everything."""
        if self._nodes.setting.is_clustered:
            await self._nodes.start(*start, LAGGING)
            await self._check_each(self._publish_if_possible, via=LAGGING)
            await self._nodes.start(INTACT)
        else:
            await self._nodes.start(*start)
        await self._verify()

    async def _verify(self) -> None:
        await self._check_each(self._read_everything)
        if self._nodes.setting.is_clustered:
            await self._nodes.wait_healthy(*self._nodes.names)
            await self._check_each(self._read_own_copy)

    async def _check_each(self, *steps: Step, via: str = DAMAGED) -> None:
        """Take steps in all streams. A failure is a fault of that stream, and ends its checks."""

        async def take_steps(js: JetStreamClient, ledger: Ledger) -> None:
            outcome = self.outcomes[ledger.name]
            try:
                for step in () if outcome.faults else steps:
                    await step(js, ledger)
            except AssertionError as failure:
                outcome.faults.append(str(failure))

        await for_each_stream(self._nodes, self._past, take_steps, via=via)

    async def _publish_if_possible(self, js: JetStreamClient, ledger: Ledger) -> None:
        with trio.move_on_after(ELECTION_S):
            await eventually(lambda: streams.try_publish(js, ledger, within_s=0.5), within_s=SETTLE_S)

    async def _read_once(self, js: JetStreamClient, ledger: Ledger) -> None:
        """Readers may have to wait for a repair, but must not get a wrong answer."""
        for method, read in READERS.items():
            await read(js, reading := Reading(ledger, method))
            await self._judge(js, reading)

    async def _read_own_copy(self, js: JetStreamClient, ledger: Ledger) -> None:
        if ledger.plan.role.has_other_copies:
            await streams.lead(js, ledger, DAMAGED)
            await self._read_everything(js, ledger)

    async def _read_everything(self, js: JetStreamClient, ledger: Ledger) -> None:
        outcome = self.outcomes[ledger.name]
        info = await self._wait_for_stream(js, ledger)
        if "error" in info:
            outcome.losses.append(f"the stream is gone: {info['error']}")
            return
        if info["config"].get("description") != ledger.description:
            outcome.losses.append(f"the last update is undone: the description is {info['config'].get('description')}")
        for method, read in READERS.items():
            reading = Reading(ledger, method)

            async def is_complete(read=read, reading=reading) -> bool:  # type: ignore[no-untyped-def]
                await read(js, reading)
                return not reading.open

            await eventually(is_complete, within_s=SETTLE_S, what=f"{method} to return all of {ledger.name}")
            await self._judge(js, reading)
        floor = await self._ack_floor(js, ledger)
        if floor < ledger.ack_floor:
            outcome.losses.append(f"the ack floor went back from {ledger.ack_floor} to {floor}")
        await streams.publish(js, ledger, 1)
        if ledger.reused:
            outcome.losses.append(f"the sequences {ledger.reused} were acknowledged twice")

    async def _wait_for_stream(self, js: JetStreamClient, ledger: Ledger) -> dict:
        """Return the stream's info, or the error that it does not exist."""

        async def info() -> dict:
            response = await ask(js, f"$JS.API.STREAM.INFO.{ledger.name}")
            is_final = response.get("error", {}).get("code") == 404 and not ledger.plan.role.has_other_copies
            return response if is_final or "error" not in response else {}

        return await eventually(info, within_s=SETTLE_S, what=f"the info of {ledger.name}")

    async def _ack_floor(self, js: JetStreamClient, ledger: Ledger) -> int:
        async def info() -> dict:
            response = await ask(js, f"$JS.API.CONSUMER.INFO.{ledger.name}.{WORKER}")
            return response if response.get("error", {}).get("code", 404) == 404 else {}

        response = await eventually(info, within_s=SETTLE_S, what=f"the info of the consumer of {ledger.name}")
        return int(response.get("ack_floor", {}).get("stream_seq", 0))

    async def _judge(self, js: JetStreamClient, reading: Reading) -> None:
        ledger, outcome = reading.ledger, self.outcomes[reading.ledger.name]
        if reading.garbled:
            outcome.faults.append(f"{reading.method} returned damaged content for {reading.garbled}")
        denied = reading.denied
        if denied and not ledger.plan.role.has_other_copies:
            state = (await insist(js, f"STREAM.INFO.{ledger.name}"))["state"]
            denied = denied - set(state.get("lost", {}).get("msgs") or ())
            if holes := sorted(seq for seq in denied if state["first_seq"] < seq <= state["last_seq"]):
                outcome.faults.append(f"{reading.method} skipped {holes}, which the stream does not list as lost")
        if denied:
            outcome.losses.append(f"{reading.method} skipped or did not find {sorted(denied)}")
        if reading.replaced:
            outcome.losses.append(f"{reading.method} returned other messages for {sorted(reading.replaced)}")
        if older := sorted(seq for seq in denied | reading.replaced if seq <= ledger.copied):
            outcome.older_losses.append(f"{reading.method} lacks {older}, which the older copy holds")

    def _on_refusal(self, reason: str) -> None:
        """A standalone node may refuse to run. The member of a cluster has copies to recover from."""
        for outcome in self.outcomes.values():
            (outcome.faults if self._nodes.setting.is_clustered else outcome.losses).append(reason)

    def _errors_about(self, stream: str) -> list[str]:
        names = [rf"\b{stream}\b", *(re.escape(path.removeprefix("log/")) for path in self.outcomes[stream].files)]
        about = re.compile("|".join(names))
        lines = self._nodes.log(DAMAGED).splitlines()
        return [line for line in lines if about.search(line) and not re.search(r"\[(INF|WRN|DBG)\]", line)]

    def _excerpt(self, node: str, stream: str) -> str:
        """Return a node's warnings and errors, except those about other streams."""
        others = re.compile("|".join(rf"\b{name}\b" for name in (*self.outcomes, "FILLER") if name != stream))
        lines = [
            line for line in self._nodes.log(node).splitlines() if not ROUTINE.search(line) and not others.search(line)
        ]
        return "\n".join((f"--- {node}", *lines[:LOG_LINES_MAX]))


def _leaves(group: BaseException) -> Iterator[BaseException]:
    if isinstance(group, BaseExceptionGroup):
        for member in group.exceptions:
            yield from _leaves(member)
    else:
        yield group


async def run(directory: Path, prepared: Past, cells: Sequence[Cell]) -> dict[str, Outcome]:
    """Run cells that have the same `run` on copies of the prepared stores. Return the outcomes by stream."""
    async with nodes_in(directory, cells[0].setting) as nodes:
        instance = Run(nodes, prepared.clone_for(nodes), cells)
        await instance.perform()
        return instance.outcomes
