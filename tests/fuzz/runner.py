"""Runs parsers on mutated inputs. An input depends only on the parser's name, the seed and the case number."""

from __future__ import annotations

import re
import signal
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from random import Random
from typing import Final, Generic, NoReturn, TypeVar

import natsfleet
from tests.fuzz import mutations

CASE_CPU_S_MAX: Final = 3.0
"""Linear code needs less than a tenth of this for the largest input. Quadratic code needs far more."""
SHOWN_BYTES_MAX: Final = 600

Parsed = TypeVar("Parsed")
Mutator = Callable[[bytes, Random, Sequence[bytes]], bytes]


@dataclass(frozen=True, kw_only=True)
class Parser(Generic[Parsed]):
    """`parse` refuses an input by returning None or raising one of `errors`, which are those that its callers handle.

    `use` takes an accepted value through the server's next step, and may raise nothing. `gate_cases` is the number of
    cases in the test suite. `weight` is the parser's share of a timed run.
    """

    name: str
    seeds: Sequence[bytes]
    parse: Callable[[bytes], Parsed | None]
    errors: tuple[type[Exception], ...] = ()
    use: Callable[[Parsed], object] = repr
    mutate: Mutator = mutations.mutate
    gate_cases: int = 300
    weight: int = 1

    def build_input(self, *, seed: int, case: int) -> bytes:
        random = Random(f"{self.name} {seed} {case}")
        return self.mutate(random.choice(self.seeds), random, self.seeds)

    def accepts(self, data: bytes) -> bool:
        try:
            parsed = self.parse(data)
        except self.errors:
            return False
        if parsed is not None:
            self.use(parsed)
        return parsed is not None


class TooSlowError(BaseException):
    """A case used up its CPU time. It is no Exception, so that the code under test does not handle it."""


class FindingError(Exception):
    """An input broke a parser. The message says how to reproduce that, and the cause has the traceback."""

    @property
    def place(self) -> str:
        """Identifies repeated findings: the cause's type, where the server raised it, and its first words."""
        assert self.__cause__ is not None
        frames = traceback.extract_tb(self.__cause__.__traceback__)
        frame = next(
            (frame for frame in reversed(frames) if frame.filename.startswith(natsfleet.__path__[0])), frames[-1]
        )
        words = re.match(r"[\w .]*", str(self.__cause__))
        return f"{type(self.__cause__).__name__} {frame.filename} {frame.name} {words and words[0][:60]}"


class Run:
    """The cases of one parser for one seed, in order."""

    def __init__(self, parser: Parser[object], *, target: str, seed: int, first_case: int = 0) -> None:
        self.parser = parser
        self._command = f"python -m tests.fuzz {target} --parser {parser.name} --seed {seed}"
        self._seed = seed
        self._first_case = first_case
        self.cases = 0
        self.accepted = 0
        self.cpu_s = 0.0

    def check_seeds(self) -> None:
        """Run the unchanged inputs, which also completes the lazy imports before any case is timed."""
        accepted = sum(map(self.parser.accepts, self.parser.seeds))
        assert accepted, f"{self.parser.name} accepts none of its seeds"

    def step(self) -> None:
        """Run the next case. Raise FindingError."""
        started_s, case = time.process_time(), self._first_case + self.cases
        self.cases += 1
        data = self.parser.build_input(seed=self._seed, case=case)
        try:
            with cpu_limit():
                self.accepted += self.parser.accepts(data)
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:  # A panic in the engine is no Exception either.
            raise FindingError(f"{self._command} --case {case}\ninput: {_abbreviate(data)}") from error
        finally:
            self.cpu_s += time.process_time() - started_s


@contextmanager
def cpu_limit() -> Iterator[None]:
    """Raise TooSlowError in the block once it has used the CPU time of one case."""

    def interrupt(number: int, frame: object) -> NoReturn:
        raise TooSlowError(f"the case took more than {CASE_CPU_S_MAX} s of CPU time")

    previous = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, CASE_CPU_S_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def _abbreviate(data: bytes) -> str:
    if len(data) <= SHOWN_BYTES_MAX:
        return repr(data)
    return f"{data[: SHOWN_BYTES_MAX // 2]!r} ... {data[-SHOWN_BYTES_MAX // 2 :]!r} ({len(data)} bytes)"


def as_text(data: bytes) -> str:
    """Decode as the server decodes its configuration and command line, which keeps invalid bytes."""
    return data.decode(errors="surrogateescape")


def split_randomly(data: bytes) -> list[bytes]:
    """Cut a stream into up to four reads, at places that depend only on the data."""
    random = Random(data)
    cuts = sorted({0, len(data), *(random.randint(0, len(data)) for _ in range(random.randrange(4)))})
    return [data[start:end] for start, end in pairwise(cuts)]


def mutate_one_line(data: bytes, random: Random, others: Sequence[bytes]) -> bytes:
    """Mutate the JSON or the bytes of one line of an exchange."""
    lines = data.splitlines(keepends=True)
    index = random.randrange(len(lines))
    donors = [line[max(line.find(b"{"), 0) :] for line in random.choice(others).splitlines()]
    lines[index] = mutations.mutate(lines[index], random, donors)
    return b"".join(lines)
