"""Bulk filter comparison, checked against the pairwise definitions."""

from __future__ import annotations

from itertools import combinations_with_replacement, permutations, product

import pytest

from natsfleet.jetstream_node.consumers.filters import has_redundant_filter
from natsfleet.jetstream_node.consumers.index import FilterTree
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.subjects.tokens import covers, is_valid_subject, overlap


def make_tree(filters: list[str]) -> FilterTree:
    tree = FilterTree()
    tree.add(filters)
    return tree


def test_all_small_sets_match_pairwise_comparison() -> None:
    subjects = (".".join(tokens) for length in (1, 2, 3) for tokens in product("ab*>", repeat=length))
    for filters in combinations_with_replacement(filter(is_valid_subject, subjects), 3):
        first, *rest = filters
        assert has_redundant_filter(filters) == any(covers(*pair) for pair in permutations(filters, 2)), filters
        expected = any(overlap(first, other) for other in rest)
        assert make_tree(rest).overlaps([first]) == make_tree([first]).overlaps(rest) == expected, filters


def test_large_sets_are_compared() -> None:
    """A pairwise comparison of these would run for many minutes."""
    by_region = [f"r{number}.*.new" for number in range(20_000)]
    by_user = [f"*.u{number}.paid" for number in range(20_000)]
    assert not has_redundant_filter(by_region + by_user)
    assert not make_tree(by_region).overlaps(by_user)
    assert not make_tree(by_user).overlaps(by_region)


def test_thousands_of_wildcard_layouts_are_rejected() -> None:
    layouts = [".".join((*tokens, str(number))) for number, tokens in enumerate(product("a*", repeat=13))]
    assert not has_redundant_filter(layouts[::16])
    with pytest.raises(ApiError, match="too complex"):
        has_redundant_filter(layouts)
