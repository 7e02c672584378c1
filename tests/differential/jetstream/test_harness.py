"""The harness is reproducible, finds a planted difference, and reports none between two nats-servers."""

from __future__ import annotations

from itertools import islice

import pytest

from tests.differential.jetstream.differences import compare
from tests.differential.jetstream.generation import AREA_WEIGHTS, generate
from tests.differential.jetstream.lockstep import running_pair
from tests.differential.jetstream.operations import Consumer, Operation, Stream, decode, encode
from tests.differential.jetstream.survey import Survey
from tests.kit.servers import ServerKind


def sample(area: str, *, seed: int = 0) -> list[list[Operation]]:
    return list(islice(generate(area, seed=seed, nodes=1), 4))


@pytest.mark.parametrize("area", AREA_WEIGHTS)
def test_seed_determines_the_sequences_and_files_preserve_them(area: str) -> None:
    assert [decode(encode(sequence)) for sequence in sample(area)] == sample(area) != sample(area, seed=1)


def test_missing_messages_and_extra_fields_are_differences() -> None:
    found = compare(1, "pull", "reply", [{"seq": 1}, {"status": "404 No Messages"}], [{"seq": 1, "count": 2}])
    assert [difference.path for difference in found] == ["reply/0/count", "reply/1"]


@pytest.mark.real
def test_nats_server_agrees_with_itself() -> None:
    with running_pair(ServerKind.NATS_SERVER, nodes=1) as pair:
        survey = Survey(pair)
        assert not [
            str(found) for area in AREA_WEIGHTS for sequence in sample(area) for found in survey.check(sequence)
        ]


@pytest.mark.real
def test_planted_difference_is_found_and_shrunk() -> None:
    with running_pair(ServerKind.NATS_SERVER, nodes=1, jetstream="limits { max_ack_pending: 7 }") as pair:
        survey = Survey(pair)
        finding = next(found for sequence in sample("pulls-acks") for found in survey.check(sequence))
    assert (finding.difference.expected, finding.difference.actual) == (1000, 7)
    assert finding.sequence in ([Stream("S1"), Consumer("S1", name)] for name in ("C1", "C2"))
