"""The index of covering filters, compared with the pairwise definition."""

from __future__ import annotations

import random

from natsfleet.shared.subjects.cover_index import CoverIndex
from natsfleet.shared.subjects.tokens import covers, has_wildcard, is_valid_subject


def test_agrees_with_pairwise_comparison() -> None:
    rng = random.Random(1)
    for _ in range(300):
        subjects = [".".join(rng.choices(["a", "a", "b", "*", "*", ">", ""], k=rng.randint(1, 4))) for _ in range(20)]
        filters = list(filter(is_valid_subject, subjects))
        index, distinct = CoverIndex(filters), [filters.index(text) for text in dict.fromkeys(filters)]
        for subject in subjects:
            expected = [at for at in distinct if has_wildcard(filters[at]) and covers(filters[at], subject)]
            assert index.find_covering(subject) == expected
            assert index.find_equal(subject) == (filters.index(subject) if subject in filters else None)
