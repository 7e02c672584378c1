"""The partitioning overlap search, compared with the pairwise definition."""

from __future__ import annotations

import random
from itertools import combinations, product

import pytest

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.subject_index import find_first_pair, find_overlaps
from natsfleet.shared.subjects.tokens import covers, overlap


def test_agrees_with_pairwise_comparison() -> None:
    rng = random.Random(1)
    for _ in range(1000):
        subjects = [".".join(rng.choices("aabbcc*>", k=rng.randint(1, 4))) for _ in range(8)]
        pairs = [(i, j) for i, j in combinations(range(8), 2) if overlap(subjects[i], subjects[j])]
        assert find_first_pair(subjects) == min(pairs, default=None)
        nested = [(i, j) for i, j in pairs if covers(subjects[i], subjects[j]) or covers(subjects[j], subjects[i])]
        assert find_first_pair(subjects, covering=True) == min(nested, default=None)
        found = {(i, j + 4) for group in find_overlaps(subjects[:4], subjects[4:]) for i, j in product(*group)}
        assert found == {(i, j) for i, j in pairs if i < 4 <= j}
        groups = find_overlaps(subjects[:4], subjects[4:], covering=True)
        covered = {(i, j + 4) for group in groups for i, j in product(*group)}
        assert covered == {(i, j) for i, j in found if covers(subjects[i], subjects[j])}


def test_long_lists_fit_the_linear_budget() -> None:
    subjects = [subject for number in range(10_000) for subject in (f"a.{number}.x", f"a.*.y{number}")]
    assert find_first_pair([*subjects, "a.7.y9"]) == (19, 20_000)
    by_region, by_user = ([template.format(n) for n in range(20_000)] for template in ("r{}.*.new", "*.u{}.paid"))
    assert not any(find_overlaps(by_region, by_user))


def test_scattered_wildcards_exhaust_the_budget() -> None:
    subjects = [".".join((*tokens, str(number))) for number, tokens in enumerate(product("a*", repeat=12))]
    with pytest.raises(ApiError, match="too many wildcard combinations"):
        find_first_pair(subjects)
