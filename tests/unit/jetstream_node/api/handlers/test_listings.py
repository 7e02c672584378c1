"""Where the next page of a listing starts."""

from types import SimpleNamespace

import pytest

from natsfleet.jetstream_node.api.handlers.listings import BOOKMARK_NS, Listings, check_unchanged
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.schema.errors import ApiError


def read(listings, names, offset, *, client=1, now_ns=0, sent=None, deleted_ns=-BOOKMARK_NS):
    """Return the names on a page of two, and the total."""
    headers = b'NATS/1.0\r\nNatsfleet-Requester: {"acc":"A","id":%d}\r\n\r\n' % client
    request = Request(account=SimpleNamespace(name="A"), args=(), body=b"", now_ns=now_ns, headers=headers)
    page = listings.open_page(request, list(names), scope="", offset=offset, limit=2)
    if page.may_skip:
        check_unchanged(since_deletion_ns=now_ns - deleted_ns)
    paging = listings.close_page(page, sent=len(page.names) if sent is None else sent, now_ns=now_ns)
    return "".join(page.names), paging.total


def test_only_the_same_client_continues_after_its_last_name():
    listings = Listings()
    assert read(listings, "abcde", 0) == ("ab", 5)
    assert read(listings, "cde", 2, client=2) == ("e", 3)
    assert read(listings, "cde", 2) == ("cd", 5)
    assert read(listings, "abcde", 4) == ("e", 5)


def test_equal_listings_of_one_client_skip_nothing():
    listings = Listings()
    assert read(listings, "abcd", 0) == ("ab", 4)
    assert read(listings, "bcd", 0) == ("bc", 3)
    assert read(listings, "bcd", 2) == ("cd", 4)
    assert read(listings, "bcd", 2) == ("cd", 4)


def test_short_page_continues_at_either_offset():
    listings = Listings()
    assert read(listings, "abc", 0, sent=1) == ("ab", 3)
    assert read(listings, "bc", 1) == ("c", 2)
    assert read(listings, "bc", 2) == ("c", 3)


def test_late_request_goes_by_its_offset():
    listings = Listings()
    read(listings, "abcd", 0)
    assert read(listings, "bcd", 2, now_ns=BOOKMARK_NS) == ("d", 3)


def test_page_without_a_bookmark_fails_for_a_minute_after_a_deletion():
    with pytest.raises(ApiError, match="list again"):
        read(Listings(), "bcd", 2, deleted_ns=0, now_ns=BOOKMARK_NS - 1)
    assert read(Listings(), "bcd", 2, deleted_ns=0, now_ns=BOOKMARK_NS) == ("d", 3)


def test_only_the_same_client_may_overlap_its_last_page_after_a_deletion():
    listings = Listings()
    assert read(listings, "abcde", 0, deleted_ns=0) == ("ab", 5)
    with pytest.raises(ApiError, match="list again"):
        read(listings, "bcde", 1, deleted_ns=0, client=2)
    assert read(listings, "bcde", 1, deleted_ns=0) == ("cd", 4)


def test_page_that_has_lost_most_of_its_objects_fails():
    with pytest.raises(ApiError, match="list again"):
        read(Listings(), "abc", 0, sent=0)
