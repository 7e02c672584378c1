"""Answers requests of the system account: which endpoint is meant, for whom, in which envelope (reference: security 8).

Promise: every request has at most one answer, also one that cannot be read. Invariants: endpoints are pure functions of
their options, and numbered answers count up. Deliberately absent: subscriptions and sending, which are the caller's.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import Any, Final, TypeAlias

from msgspec import Struct, field

from services.shared.member.request_options import FILTERS, OptionsError, concerns, read_options
from services.shared.member.server_info import ServerInfo
from services.shared.runtime.garbage import later
from services.shared.wire.json_text import compact, compact_long

PING: Final = "$SYS.REQ.SERVER.PING"
BAD_REQUEST: Final = 400
FAILED: Final = 500


class EndpointError(Exception):
    """An endpoint refuses; the text is the description of the error."""


class Asker(Struct, frozen=True, kw_only=True):
    """Who asks: by which connection, for which account (where the subject names one), and whether as a role of this node.

    `reply` is where the answer goes, in the account numbered `number`.
    """

    cid: int = 0
    account: str = ""
    is_trusted: bool = False
    number: int = 0
    reply: bytes = b""


ANYBODY: Final = Asker()


class Request(Struct, frozen=True, kw_only=True):
    """One request, read."""

    options: Mapping[str, Any]
    asker: Asker = ANYBODY


DONE: Final = object()
"""The data of an answer that says no more than that it was done."""

Answer: TypeAlias = Callable[[Request], Any]
"""The data of an answer; None for silence. Raises EndpointError."""


class Endpoint(Struct, frozen=True):
    """One thing that can be asked for.

    `members` are its options beside the filters, with their Go types; `kind` is what error texts call them. `wrapper`
    is the name of the data beside the `server` block, empty where the data stands alone. Without `reads_body` there are
    no options, whatever the request says; with `needs_body` a request that cannot be read is not answered at all. Answers
    that are `long` may have thousands of members.
    """

    answer: Answer
    kind: str = "EventFilterOptions"
    members: Mapping[str, str] = field(default_factory=dict)
    wrapper: str = "data"
    reads_body: bool = True
    needs_body: bool = False
    long: bool = False


def server_subjects(server_id: str, name: str) -> tuple[str, str]:
    """The subjects of an endpoint: all servers, this server."""
    return f"{PING}.{name}", f"$SYS.REQ.SERVER.{server_id}.{name}"


class SystemServices:
    """Answers for one server. `wall_ns` reads the wall clock, `next_message` numbers what the server says of itself."""

    __slots__ = ("_next_message", "_wall_ns", "info")

    def __init__(self, info: ServerInfo, *, wall_ns: Callable[[], int], next_message: Callable[[], int]) -> None:
        self.info = info
        self._wall_ns = wall_ns
        self._next_message = next_message

    def answer(self, endpoint: Endpoint, body: bytes, asker: Asker = ANYBODY) -> bytes | None:
        """The answer to a request, or None when it is for somebody else."""
        if not endpoint.wrapper:
            bare = endpoint.answer(Request(options={}, asker=asker))
            return None if bare is None else compact(bare)
        try:
            options = self._read(endpoint, body)
        except OptionsError as error:
            if endpoint.needs_body:
                return None
            return compact({"server": self.block(), "error": _error(BAD_REQUEST, str(error))})
        info = self.info
        if not concerns(
            options, name=info.name, cluster=info.cluster, host=info.host, tags=info.tags, domain=info.domain
        ):
            return None
        try:
            with later() if endpoint.long else nullcontext():
                data = endpoint.answer(Request(options=options, asker=asker))
        except EndpointError as error:
            members = {} if endpoint.needs_body else {"data": None}
            return compact({"server": self.block(), **members, "error": _error(FAILED, str(error))})
        if data is DONE:
            return compact({"server": self.block()})
        if data is None:
            return None
        write = compact_long if endpoint.long else compact
        return write({"server": self.block(), endpoint.wrapper: data})

    def outcome(self, error: str) -> bytes:
        """The answer about something that took its time; `error` is empty when it was done."""
        members = {"error": _error(FAILED, error)} if error else {}
        return compact({"server": self.block(), **members})

    def told(self, data: object) -> bytes:
        """The answer with data that took their time."""
        return compact({"server": self.block(), "data": data})

    def _read(self, endpoint: Endpoint, body: bytes) -> dict[str, Any]:
        if not endpoint.reads_body:
            return {}
        if endpoint.needs_body and not body:
            raise OptionsError("an empty request, options wanted")
        return read_options(body, kind=endpoint.kind, members={**FILTERS, **endpoint.members})

    def block(self) -> dict[str, Any]:
        """The block about this server in its next message."""
        return self.info.block(seq=self._next_message(), now_ns=self._wall_ns())


def _error(code: int, description: str) -> dict[str, Any]:
    return {"code": code, "description": description}
