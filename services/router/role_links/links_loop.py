"""Accepts role links and hands them to the engine: from the supervisor's rendezvous, or from separately started roles."""

from __future__ import annotations

import itertools
import socket
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import trio

from services.shared.engine.forwarding import Forwarding
from services.shared.engine.handover import ConnectionKind
from services.shared.member.role_link import FIRST_LINK_CID, link_handover
from services.shared.runtime.link_dialer import REDIAL_S, LinkDialer
from services.shared.runtime.link_dialer_loop import dial_router
from services.shared.runtime.link_passing import RENDEZVOUS, sibling_rendezvous, take_links
from services.shared.runtime.role_plan import JETSTREAM_ROLE, ROUTER_ROLE, RolePlan
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

HANDSHAKES_MAX: Final = 16
"""Handshakes with separately started roles at a time; each takes a thread."""


class LinkHandler(Protocol):
    """The control plane's part in one kind of role link."""

    def opened(self, cid: int) -> None:
        """The engine has the link."""

    def received(self, cid: int, text: bytes) -> None:
        """An INFO line came."""

    def ended(self, cid: int) -> None:
        """The link is closed."""


class RoleLinks:
    """All role links of one router. The monitor's and the resolver's are connections in the system `account`."""

    def __init__(self, plan: RolePlan, engine: Forwarding, *, account: int, log: Logger) -> None:
        self._plan = plan
        self._engine = engine
        self._account = account
        self._log = log
        self._cids = itertools.count(FIRST_LINK_CID)
        self._roles: dict[int, str] = {}
        self._dialed: dict[int, trio.Event] = {}
        self._handshakes = 0
        self.handlers: dict[ConnectionKind, LinkHandler] = {}

    def start(self, nursery: trio.Nursery, *, fail: Callable[[str], None]) -> None:
        """Takes links from now on. `fail` ends the router."""
        plan = self._plan
        if RENDEZVOUS in plan.sockets:
            rendezvous = socket.socket(fileno=plan.sockets[RENDEZVOUS])
            # After a restart the links are already waiting. They go first, so that the first client finds JetStream.
            self._take_passed(rendezvous)
            nursery.start_soon(self._serve_rendezvous, rendezvous, name="role links")
        for number in range(1, plan.router_number):
            nursery.start_soon(self._keep_sibling, number)
        if plan.is_separate and plan.router_number == 1:
            nursery.start_soon(self._listen, fail, name="role link listener")

    def _adopt(self, fd: int, role: str) -> int:
        kind = _kind_of(role)
        if kind != "link":
            # The role has restarted, and the end of its last link has not been reported yet.
            for stale in [cid for cid, known in self._roles.items() if known == role]:
                self._engine.close(stale, CloseReason.DUPLICATE_ROUTE)
        cid = next(self._cids)
        self._roles[cid] = role
        self._engine.adopt(fd, link_handover(cid, kind=kind, account=self._account))
        if (handler := self.handlers.get(kind)) is not None:
            handler.opened(cid)
        return cid

    def _take_passed(self, rendezvous: socket.socket) -> None:
        for link in take_links(rendezvous):
            self._adopt(link.fd, link.role)

    async def _serve_rendezvous(self, rendezvous: socket.socket) -> None:
        with rendezvous:
            while True:
                await trio.lowlevel.wait_readable(rendezvous)
                self._take_passed(rendezvous)

    async def _keep_sibling(self, number: int) -> None:
        dialer = LinkDialer(self._plan, self._log, rendezvous=sibling_rendezvous(number))
        while True:
            link, ended = await dial_router(dialer), trio.Event()
            self._dialed[self._adopt(link.detach(), f"{ROUTER_ROLE}-{number}")] = ended
            await ended.wait()

    # Separately started roles.

    async def _listen(self, fail: Callable[[str], None]) -> None:
        from services.shared.runtime import link_handshake  # Only a separately started router loads it.

        options = self._plan.options.fleet.role_link
        address = options.listen or link_handshake.router_address(self._plan.options)
        try:
            listener = link_handshake.listen(address, token=options.token)
        except OSError as error:
            # Without the option this may be a router that has no other roles.
            report = self._log.warn if options.address is None else fail
            report(f"Error listening for role links on {address}: {error}")
            return
        self._log.info(f"Listening for role links on {address}")
        admit = partial(link_handshake.admit, token=options.token, identity=self._plan.identity, objection=self._object)
        with listener:
            async with trio.open_nursery() as nursery:
                while True:
                    await trio.lowlevel.wait_readable(listener)
                    try:
                        link, _ = listener.accept()
                    except OSError as error:
                        self._log.debug(f"Error accepting a role link: {error}")
                        await trio.sleep(REDIAL_S)
                    else:
                        nursery.start_soon(self._admit, link, admit)

    async def _admit(self, link: socket.socket, admit: Callable[[socket.socket], str]) -> None:
        self._handshakes += 1
        try:
            if self._handshakes > HANDSHAKES_MAX:
                raise OSError(f"more than {HANDSHAKES_MAX} handshakes at once")
            role = await trio.to_thread.run_sync(admit, link, abandon_on_cancel=True)
            self._log.info(f"{self.prefix(self._adopt(link.detach(), role))} - Connected")
        except OSError as error:
            self._log.error(f"Refused a role link: {error}")
        finally:
            self._handshakes -= 1
            link.close()

    def _object(self, role: str) -> str:
        """Why a role that has authenticated may not connect. Called in a worker thread."""
        match _kind_of(role):
            case "sibling":
                return "further routers are started by fleet { routers }"
            case "jetstream" if "jetstream" not in self.handlers:
                return "JetStream is not enabled in the router's configuration"
            case "jetstream" if role in tuple(self._roles.values()):
                return "another jetstream_node is already connected"
        return ""

    # What the engine reports.

    def heard(self, cid: int, text: bytes) -> None:
        """An INFO line came over a link."""
        if (handler := self.handlers.get(_kind_of(self._roles[cid]))) is not None:
            handler.received(cid, text)

    def closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """A connection has ended; true if it was a role link."""
        if not (prefix := self.prefix(cid)):
            return False
        # A supervisor logs the end of its own roles.
        is_news = self._plan.is_separate or reason is CloseReason.PROTOCOL_VIOLATION
        (self._log.warn if is_news else self._log.debug)(f"{prefix} - Closed: {detail or reason.text}")
        if (handler := self.handlers.get(_kind_of(self._roles.pop(cid)))) is not None:
            handler.ended(cid)
        if cid in self._dialed:
            self._dialed.pop(cid).set()
        return True

    def is_role(self, cid: int) -> bool:
        """Whether a connection carries only a role's own requests. Those of other routers' clients come over links, too."""
        return cid in self._roles and _kind_of(self._roles[cid]) == "link"

    def prefix(self, cid: int) -> str:
        """How the log names a link; empty for other connections."""
        return f"Role link to {self._roles[cid]}" if cid in self._roles else ""


def _kind_of(role: str) -> ConnectionKind:
    if role == JETSTREAM_ROLE:
        return "jetstream"
    return "sibling" if role.startswith(ROUTER_ROLE) else "link"
