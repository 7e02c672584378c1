"""Asks servers for what they know, over the system account: this node's router, any other server, or all of them.

Promise: one call gives one `Told` for every server that was meant, also for one that did not answer.
Deliberately absent: HTTP, and any memory of who there is, since the router knows.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Protocol

from msgspec import Struct

from services.monitor.json_pages import members_of, written
from services.monitor.link_loop import LinkLostError, LinkTimeoutError, Take, UnansweredError
from services.shared.member.stream_endpoints import STREAM_ENDPOINTS
from services.shared.runtime.role_plan import Identity

ALL: Final = "*"
"""Stands for every server."""
OWN_WITHIN_S: Final = 10.0
OTHERS_WITHIN_S: Final = 3.0
"""How long servers are waited for that are asked together; one that was killed may be among them."""

ACCOUNT_STATISTICS: Final = "ACCSTATZ"
"""The figures of all accounts of a server: has no subject with the server's id, so that all hear it."""
_SUBJECT_OF_ALL: Final = {ACCOUNT_STATISTICS: "$SYS.REQ.ACCOUNT.PING.STATZ"}
NOT_FOUND: Final = 404
UNAVAILABLE: Final = 503


class Link(Protocol):
    """What is needed of the link to the router."""

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        """The answer to a request. Raises LinkLostError or LinkTimeoutError."""

    async def gather(self, subject: str, body: bytes, take: Take, *, timeout_s: float) -> None:
        """Hands each answer to `take` until that returns true or the time is over. Raises LinkLostError."""


class Member(Struct, frozen=True):
    """A server, by its id and its name, which is the id where it has none."""

    id: str
    name: str


class Told(Struct, frozen=True, kw_only=True):
    """What a server told: data as it wrote them in JSON, or its `error` with the `code` (503 when it did not answer)."""

    server: Member
    text: bytes = b"null"
    error: str = ""
    code: int = 0

    @property
    def data(self) -> Any:
        """The data, read anew each time: most pages are shown as they were told."""
        return json.loads(self.text)


class NoSuchServerError(LookupError):
    """No server has that name or id."""


class Fleet:
    """All servers that this node's router knows of."""

    def __init__(self, link: Link, identity: Identity) -> None:
        self._link = link
        self.own = Member(identity.server_id, identity.server_name or identity.server_id)

    async def ask(self, what: str, options: Mapping[str, Any] | None = None, *, server: str = "") -> list[Told]:
        """Asks for `what`: a word like VARZ or CONNZ, with the options of the request (reference: security 8.4).

        `server` is a name or an id, `*` for all servers; without it this node's router is asked. Answers come in the order
        of names, this node's first. Raises NoSuchServerError, and nothing else: who does not answer has an error.
        """
        body = {name: value for name, value in (options or {}).items() if value}
        if server in ("", self.own.id, self.own.name):
            return [await self.ask_one(what, body, self.own)]
        members = await self.members()
        if server == ALL:
            return await self._ask_all(what, body, members)
        found = [member for member in members if server in (member.name, member.id)]
        if not found:
            names = ", ".join(member.name for member in members)
            raise NoSuchServerError(f"No server {server}; there are: {names}")
        return [await self.ask_one(what, body, found[0])]

    async def members(self) -> list[Member]:
        """Every server, this node's first, then by name. Without an answer of the router only this node's."""
        told = await self.ask_one("SERVERZ", {}, self.own)
        others = [Member(each["id"], each["name"]) for each in (told.data or {}).get("servers", ())]
        return [self.own, *sorted(others, key=lambda member: (member.name, member.id))]

    async def ask_one(self, what: str, body: Mapping[str, Any], member: Member) -> Told:
        """Asks one server whose id is known."""
        if what in _SUBJECT_OF_ALL:
            return (await self._ask_all(what, {**body, "server_name": member.name, "exact_match": True}, [member]))[0]
        within_s = OWN_WITHIN_S if member == self.own else OTHERS_WITHIN_S
        try:
            subject = f"$SYS.REQ.SERVER.{member.id}.{what}"
            answer = await self._link.request(subject, json.dumps(body).encode(), timeout_s=within_s)
        except (LinkLostError, LinkTimeoutError) as error:
            is_about_streams = isinstance(error, UnansweredError) and what in STREAM_ENDPOINTS
            text = "JetStream is not available" if is_about_streams else str(error)
            return Told(server=member, error=text, code=UNAVAILABLE)
        return _told(members_of(answer), member)

    async def _ask_all(self, what: str, body: Mapping[str, Any], members: list[Member]) -> list[Told]:
        wanted = {member.id: member for member in members}
        told: dict[str, Told] = {}

        def take(answer: bytes) -> bool:
            message = members_of(answer)
            block = members_of(message["server"]) if "server" in message else message
            member = wanted.get(json.loads(block.get("id", b'""')))
            if member is not None:
                told[member.id] = _told(message, member)
            return len(told) == len(wanted)

        silence = f"no answer within {OTHERS_WITHIN_S:g} s"
        try:
            subject = _SUBJECT_OF_ALL.get(what, f"$SYS.REQ.SERVER.PING.{what}")
            await self._link.gather(subject, json.dumps(body).encode(), take, timeout_s=OTHERS_WITHIN_S)
        except LinkLostError as error:
            silence = str(error)
        return [
            told.get(member.id) or Told(server=member, error=silence, code=UNAVAILABLE) for member in wanted.values()
        ]


def _told(message: Mapping[str, bytes], member: Member) -> Told:
    """An answer, by the texts of its members; its data are in `data`, in `statsz`, or stand alone."""
    error = json.loads(message.get("error", b"null"))
    if error:
        return Told(server=member, error=str(error["description"]), code=error.get("code", 500))
    if "server" not in message:
        return Told(server=member, text=written(message))
    return Told(server=member, text=next((text for name, text in message.items() if name != "server"), b"null"))
