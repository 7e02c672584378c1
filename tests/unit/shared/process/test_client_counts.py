"""The routers of a node agree on who closes clients under a lower limit."""

import os

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.process.client_counts import create_client_counts, divide_limit


def test_routers_with_the_most_clients_close_some():
    assert divide_limit([10, 2, 10], 13) == [6, 2, 5]
    assert divide_limit([3, 4], 100) == [3, 4]
    assert divide_limit([3, 4], -1) == [0, 0]


@given(st.lists(st.tuples(st.integers(0, 30), st.booleans()), min_size=1, max_size=6), st.integers(0, 100))
def test_shares_do_not_depend_on_who_has_closed_its_surplus(routers, limit):
    counts = [count for count, _ in routers]
    kept = divide_limit(counts, limit)
    assert sum(kept) == min(limit, sum(counts))
    later = [share if has_closed else count for share, (count, has_closed) in zip(kept, routers, strict=True)]
    assert divide_limit(later, limit) == kept


def test_counts_need_no_memfd_create_in_python(monkeypatch):
    """The builds of conda-forge lack that function."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(create_client_counts(2), "rb") as file:
        assert os.pread(file.fileno(), 100, 0) == bytes(16)
