"""Pages of a listing that skip no name, although clients ask for them by offset.

A deletion between two pages moves all later names to lower offsets. The server therefore remembers the last name of each
page, and answers the client's request for the next offset with the names after that one.

A new leader has no such bookmark, and a client that has reconnected is not recognized. The offset then counts from the first
name, which is right only if nothing was deleted since the previous page.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from natsfleet.jetstream_node.api.handlers.request import Request, parse_client
from natsfleet.jetstream_node.api.handlers.responses import Paging, paginate
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import SECOND_NS

BOOKMARK_NS: Final = 60 * SECOND_NS
"""How long a client may take to ask for the next page."""
BOOKMARKS_MAX: Final = 1000
"""For each account. Only a listing with further pages has one."""


class _Listing(NamedTuple):
    server: str
    client_id: int
    scope_hash: int
    """Of the subject filter of a listing of streams, which may be long, or of the stream of a listing of consumers."""
    limit: int


class _Place(NamedTuple):
    listing: _Listing
    offset: int


class _Bookmark(NamedTuple):
    last_name: str
    readers: int
    """A client can run several equal listings at once, which cannot be told apart."""
    expires_ns: int


class Page(NamedTuple):
    """The names on a page, and the paging fields of its response."""

    paging: Paging
    names: Sequence[str]
    account: str
    listing: _Listing
    may_skip: bool = False
    """It may continue a listing whose bookmark is missing, so the caller must use `check_unchanged`."""


def check_unchanged(*, since_deletion_ns: int) -> None:
    """Raise ApiError if the last deletion from a list may have come after a client's previous page."""
    if since_deletion_ns < BOOKMARK_NS:
        raise _build_changed_error()


def _build_changed_error() -> ApiError:
    return ApiError(
        ErrorCode.BAD_REQUEST, "the list may have changed, so this page could skip a name; list again from offset 0"
    )


def _fewest_items(limit: int) -> int:
    """Return the least size of a page that is not the last. A lower offset therefore continues no listing."""
    return limit // 2


class Listings:
    """The bookmarks of the unfinished listings of one kind of object."""

    def __init__(self) -> None:
        self._by_account: dict[str, OrderedDict[_Place, _Bookmark]] = {}

    def open_page(self, request: Request, names: Sequence[str], *, scope: str, offset: int, limit: int) -> Page:
        """Return the requested page of the sorted `names`."""
        account = request.account.name
        client = parse_client(request.headers, account=account)
        listing = _Listing(client.server, client.id, hash(scope), limit)
        place = _Place(listing, offset)
        last_name = self._take(account, place, now_ns=request.now_ns)
        if last_name is None:
            paging, listed = paginate(names, offset, limit=limit)
            may_skip = offset >= _fewest_items(limit) and not self._overlaps(account, place, now_ns=request.now_ns)
            return Page(paging, listed, account, listing, may_skip)
        start = bisect_right(names, last_name)
        # Clients stop when their offset reaches the total, so that has to count from their offset.
        paging = Paging(offset + len(names) - start, offset, limit)
        return Page(paging, names[start : start + limit], account, listing)

    def close_page(self, page: Page, *, sent: int, now_ns: int) -> Paging:
        """Return the paging fields of a response with `sent` items. The page's other objects were deleted meanwhile."""
        paging = page.paging
        end = paging.offset + len(page.names)
        if end >= paging.total:
            return Paging(paging.offset + sent, paging.offset, paging.limit)
        if sent < _fewest_items(paging.limit):
            raise _build_changed_error()
        # Some clients advance by the number of items, and others by the limit.
        for offset in {paging.offset + sent, end}:
            self._add(page.account, _Place(page.listing, offset), page.names[-1], now_ns=now_ns)
        return paging

    def _overlaps(self, account: str, place: _Place, *, now_ns: int) -> bool:
        """Return whether a client asks again for a part of its last page. It then sees how the names have moved."""
        for other, bookmark in self._by_account.get(account, OrderedDict()).items():
            is_inside = place.offset < other.offset < place.offset + place.listing.limit
            if is_inside and other.listing == place.listing and now_ns < bookmark.expires_ns:
                return True
        return False

    def _add(self, account: str, place: _Place, last_name: str, *, now_ns: int) -> None:
        self._drop_idle_accounts(now_ns)
        bookmarks = self._by_account.setdefault(account, OrderedDict())
        readers = 1
        if (earlier := bookmarks.pop(place, None)) is not None and now_ns < earlier.expires_ns:
            # One of the listings may then get a name twice, but neither misses one.
            last_name = min(last_name, earlier.last_name)
            readers += earlier.readers
        bookmarks[place] = _Bookmark(last_name, readers, now_ns + BOOKMARK_NS)
        if len(bookmarks) > BOOKMARKS_MAX:
            bookmarks.popitem(last=False)

    def _drop_idle_accounts(self, now_ns: int) -> None:
        for account, bookmarks in list(self._by_account.items()):
            newest = next(reversed(bookmarks.values()))
            if newest.expires_ns <= now_ns:
                del self._by_account[account]

    def _take(self, account: str, place: _Place, *, now_ns: int) -> str | None:
        bookmarks = self._by_account.get(account)
        if bookmarks is None or place.offset <= 0 or (bookmark := bookmarks.get(place)) is None:
            return None
        if bookmark.readers > 1:
            bookmarks[place] = bookmark._replace(readers=bookmark.readers - 1)
        else:
            del bookmarks[place]
        if not bookmarks:
            del self._by_account[account]
        return bookmark.last_name if now_ns < bookmark.expires_ns else None
