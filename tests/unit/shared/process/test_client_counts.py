"""The routers of a node agree on who closes clients under a lower limit."""

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.process.client_counts import divide_limit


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
