"""Run a sequence on two targets in lockstep, and wait after each operation until their observations converge."""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager

import msgspec
from msgspec.structs import replace

from tests.differential import tiering
from tests.differential.jetstream.accepted import DIVERGING, REPORTING
from tests.differential.jetstream.differences import Difference, compare
from tests.differential.jetstream.driver import Driver
from tests.differential.jetstream.operations import Json, Operation, label
from tests.differential.jetstream.situations import History, Step
from tests.differential.jetstream.targets import Target
from tests.kit.servers import ServerKind


class Patience(msgspec.Struct, frozen=True):
    """A step agrees after `agreeing_rounds` in a row, and differs after both `rounds` and `timeout_s` have passed.

    A round is a round trip to both servers, so the wait grows with the load on the machine.
    """

    agreeing_rounds: int
    rounds: int
    timeout_s: float


QUICK = Patience(agreeing_rounds=1, rounds=6, timeout_s=0.03)
CAREFUL = Patience(agreeing_rounds=4, rounds=16, timeout_s=0.3)
FIXED_TEST = Patience(agreeing_rounds=6, rounds=30, timeout_s=5.0)
SOURCING_DELAY_S = 0.3
"""Added to the timeout because nats-server creates the consumers of sources on a timer."""
POLL_MIN_S = 0.0005
CONFIRMATIONS = 3
VARYING_CONFIRMATIONS = 10


class Pair:
    """nats-server and the candidate that is compared with it."""

    def __init__(self, reference: Target, candidate: Target, ignored: Sequence[str]) -> None:
        self._targets = (reference, candidate)
        self._reporting, self._diverging = (REPORTING, DIVERGING) if candidate.kind is not reference.kind else ((), ())
        self._ignored = [re.compile(pattern) for pattern in ignored]
        self._runs = itertools.count()

    def run(self, sequence: Sequence[Operation], patience: Patience = QUICK) -> list[Difference]:
        """Return the first difference of each step. The run goes on only after requests that both sides rejected."""
        run, step = next(self._runs), 0
        found: list[Difference] = []
        drivers = [Driver(target, run) for target in self._targets]
        history = History(self._targets[0].nodes)
        try:
            for step, operation in enumerate(sequence, 1):
                history.steps.append(Step(operation, before=drivers[0].state))
                if difference := self.take_step(drivers, step, history, patience):
                    causes = (entry.name for entry in self._diverging if entry.explains(difference, history))
                    found.append(replace(difference, accepted_as=next(causes, "")))
                    if not _is_free_of_effects(difference):
                        break
                for driver in drivers:
                    driver.end()
                    driver.wait_until_tiered()
            for driver in drivers:
                driver.delete_streams()
        except (ConnectionError, TimeoutError) as error:
            found.append(Difference(step, "server", "failure", None, str(error).partition("\n")[0]))
            for target in self._targets:
                print(f"{error}\nlog of {target.kind.name}:\n{target.log_tail()}")
                target.close()
        finally:
            for driver in drivers:
                driver.connection.close()
        return found

    def count_tier_reads(self) -> int:
        """Return how many chunks the candidate has read from its tier."""
        return self._targets[1].count_tier_reads()

    def take_step(
        self, drivers: Sequence[Driver], step: int, history: History, patience: Patience
    ) -> Difference | None:
        """Run the last operation of the history on both sides, and return its first difference."""
        for driver in drivers:
            driver.begin(step, history.steps[-1].operation)
        for driver in drivers:
            driver.wait()
        return self._converge(drivers, history, patience)

    def find(self, sequence: Sequence[Operation], signature: str) -> Difference | None:
        """Run a sequence and return its difference with this signature, if any."""
        return next((one for one in self.run(sequence) if one.signature == signature and not one.accepted_as), None)

    def confirms(self, sequence: Sequence[Operation], signature: str) -> bool:
        """Return whether the last step differs in every careful run. It takes more runs if the difference varies."""
        seen = {signature}
        for runs in range(1, VARYING_CONFIRMATIONS + 1):
            found = self.run(sequence, CAREFUL)
            if not found or found[-1].step != len(sequence) or found[-1].accepted_as:
                return False
            seen.add(found[-1].signature)
            if runs == CONFIRMATIONS and len(seen) == 1:
                break
        return True

    def replay(self, sequence: Sequence[Operation]) -> list[Difference]:
        """Return the differences of a fixed sequence, unless a rerun agrees: nats-server has races of its own."""
        for patience in (CAREFUL, CAREFUL, FIXED_TEST):
            if not (found := self.run(sequence, patience)):
                break
        return found

    def _is_skipped(self, difference: Difference, history: History) -> bool:
        is_ignored = any(pattern.search(difference.signature) for pattern in self._ignored)
        return is_ignored or any(entry.explains(difference, history) for entry in self._reporting)

    def _converge(self, drivers: Sequence[Driver], history: History, patience: Patience) -> Difference | None:
        reference, candidate = drivers
        step = history.steps[-1]

        def differ(path: str, expected: Json, actual: Json) -> Difference | None:
            differences = compare(len(history.steps), label(step.operation), path, expected, actual)
            return next((one for one in differences if not self._is_skipped(one, history)), None)

        start, rounds, agreeing = time.monotonic(), 0, 0
        while True:
            rounds += 1
            for driver in drivers:
                driver.request_state()
            for driver in drivers:
                driver.read_state()
            expected, actual = reference.messages(), candidate.messages()
            step.after, step.replies = reference.state, expected.get("reply", [])
            step.advisories = {channel.split(".")[2] for channel in expected if channel.startswith("ADVISORY.")}
            pending = None
            for channel in sorted(expected | actual, key=str.swapcase):
                left, right = expected.get(channel, []), actual.get(channel, [])
                # Waiting cannot change a message that both sides have already sent.
                if final := differ(channel, left[: len(right)], right[: len(left)]):
                    return final
                pending = pending or differ(channel, left, right)
            pending = pending or differ("state", reference.state, candidate.state)
            agreeing = 0 if pending or reference.is_busy() or candidate.is_busy() else agreeing + 1
            if agreeing >= patience.agreeing_rounds:
                return None
            waited_s = time.monotonic() - start
            timeout_s = patience.timeout_s * reference.target.nodes + (SOURCING_DELAY_S if reference.sources() else 0)
            if rounds >= patience.rounds and waited_s > timeout_s:
                return pending
            for driver in drivers:
                driver.connection.read(POLL_MIN_S + (0 if agreeing else min(waited_s, timeout_s / patience.rounds) / 2))


def _is_free_of_effects(difference: Difference) -> bool:
    rejected = difference.path in ("reply/0/error", "reply/0/status") and difference.expected and difference.actual
    return bool(rejected) and "batch" not in difference.operation


@contextmanager
def running_pair(
    candidate: ServerKind, *, nodes: int, ignored: Sequence[str] = (), jetstream: str = ""
) -> Iterator[Pair]:
    """Run both sides for the duration of the block. `jetstream` is added to the candidate's `jetstream` block."""
    is_tiered = tiering.is_on()
    with ExitStack() as stack:
        reference = stack.enter_context(closing(Target(ServerKind.NATS_SERVER, nodes, is_tiered=is_tiered)))
        other = stack.enter_context(closing(Target(candidate, nodes, jetstream=jetstream, is_tiered=is_tiered)))
        reference.server()
        other.server()
        yield Pair(reference, other, ignored)
