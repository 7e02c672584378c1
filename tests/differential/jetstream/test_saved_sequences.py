"""Replay the saved sequences. A name ends in `.n1.jsonl` for a standalone server or `.n3.jsonl` for a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from tests.differential.jetstream.accepted import DIVERGING
from tests.differential.jetstream.lockstep import CAREFUL, Pair, running_pair
from tests.differential.jetstream.operations import decode
from tests.differential.jetstream.survey import Finding
from tests.kit.servers import ServerKind

FILES = sorted(Path(__file__).with_name("sequences").iterdir())
RUNS_MAX = 5
"""nats-server has races of its own."""


def count_nodes(path: Path) -> int:
    return int(path.suffixes[-2].removeprefix(".n"))


@pytest.fixture(scope="module")
def pair_of() -> Iterator[Callable[[int], Pair]]:
    with ExitStack() as stack:
        yield cache(lambda nodes: stack.enter_context(running_pair(ServerKind.NATSFLEET, nodes=nodes)))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_saved_sequence_matches_nats_server(pair_of: Callable[[int], Pair], path: Path) -> None:
    differences = pair_of(count_nodes(path)).replay(decode(path.read_text()))
    assert not differences, "\n".join(map(str, differences))


@pytest.mark.parametrize("name", [entry.name for entry in DIVERGING])
def test_accepted_difference_is_unchanged(pair_of: Callable[[int], Pair], name: str) -> None:
    """The file's comment pins the values of both servers."""
    (path,) = Path(__file__).with_name("accepted_sequences").glob(f"{name}.n?.jsonl")
    text = path.read_text()
    sequence, outcomes = decode(text), []
    while len(outcomes) < RUNS_MAX and [(name, text)] not in outcomes:
        differences = pair_of(count_nodes(path)).run(sequence, CAREFUL)
        outcomes.append([(one.accepted_as, str(Finding(one, sequence))) for one in differences])
    assert [(name, text)] in outcomes
