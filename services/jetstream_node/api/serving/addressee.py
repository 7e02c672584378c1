"""The leader to which a router has sent a change. The engine states it in a header.

See `docs/design/raft.md#api-requests`.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct

ADDRESSEE_LINE: Final = re.compile(rb"Natsfleet-Addressee: ([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,20})\r\n(?=\r\n\Z)")


class Addressee(Struct, frozen=True, kw_only=True):
    """The leader of `group` in `term`. A term of 0 stands for any."""

    group: int
    term: int

    def is_leader_in(self, group: int, term: int) -> bool:
        return self.group == group and self.term in (0, term)


class Routing(Struct, frozen=True):
    """What the header says. Unless `receipt` is 0, the router keeps the client's later messages until it gets that."""

    addressee: Addressee | None = None
    receipt: int = 0


def parse_routing(headers: bytes) -> Routing:
    """Read the last header of a request that no other node has received."""
    if (found := ADDRESSEE_LINE.search(headers)) is None:
        return Routing()
    return Routing(Addressee(group=int(found[1]), term=int(found[2])), int(found[3]))
