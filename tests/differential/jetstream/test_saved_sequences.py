"""Replay the files in `sequences/`. A name ends in `.n1.jsonl` for a standalone server or `.n3.jsonl` for a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from tests.differential.jetstream.lockstep import Pair, running_pair
from tests.differential.jetstream.operations import decode
from tests.kit.servers import ServerKind

FILES = sorted(Path(__file__).with_name("sequences").iterdir())


@pytest.fixture(scope="module")
def pair_of() -> Iterator[Callable[[int], Pair]]:
    with ExitStack() as stack:
        yield cache(lambda nodes: stack.enter_context(running_pair(ServerKind.NATSFLEET, nodes=nodes)))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_saved_sequence_matches_nats_server(pair_of: Callable[[int], Pair], path: Path) -> None:
    nodes = int(path.suffixes[-2].removeprefix(".n"))
    differences = pair_of(nodes).replay(decode(path.read_text()))
    assert not differences, "\n".join(map(str, differences))
