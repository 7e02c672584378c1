"""Accept role links and hand them to the engine.

They arrive over the supervisor's rendezvous socket, also those of maintenance tools, or from separately started roles.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import trio

from natsfleet.shared.engine.handover import ConnKind
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.raft_handover import RAFT_ROLE
from natsfleet.shared.process.maintenance import LINK_ROLE
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, ROUTER_ROLE, RolePlan
from natsfleet.shared.role_link.console import CONSOLE_ROLE
from natsfleet.shared.role_link.dialer import REDIAL_S, LinkDialer
from natsfleet.shared.role_link.fd_passing import RENDEZVOUS, receive_links, sibling_rendezvous
from natsfleet.shared.role_link.info import FIRST_LINK_CID, link_handover
from natsfleet.shared.role_link.trio_dialer import dial_router
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

HANDSHAKES_MAX: Final = 16
"""Maximum concurrent handshakes with separately started roles. Each uses a thread."""


class LinkHandler(Protocol):
    """Control plane callbacks for one kind of role link."""

    def on_open(self, cid: int) -> None:
        """Handle a link that was just handed over to the engine."""

    def on_info(self, cid: int, text: bytes) -> None:
        """Handle an INFO received on the link."""

    def on_close(self, cid: int) -> None:
        """Handle the link closing."""


class RoleLinks:
    """A router's role links. Monitor and resolver links are connections in the system `account`."""

    def __init__(self, plan: RolePlan, engine: ForwardingEngine, *, account: int, log: Logger) -> None:
        self._plan = plan
        self._engine = engine
        self._account = account
        self._log = log
        self._cids = itertools.count(FIRST_LINK_CID)
        self._roles: dict[int, str] = {}
        self._dialed: dict[int, trio.Event] = {}
        self._handshakes = 0
        self.handlers: dict[ConnKind, LinkHandler] = {}
        self.on_console_login: Callable[[int], None] = os.close
        """Takes the descriptor of a link that is to become a client connection."""
        self.on_raft_offer: Callable[[int], None] = os.close
        """Takes the descriptor of a link on which the JetStream role waits for a Raft connection."""

    def start(self, nursery: trio.Nursery, *, fail: Callable[[str], None]) -> None:
        """Start accepting links. `fail` stops the router with a fatal error."""
        plan = self._plan
        if RENDEZVOUS in plan.sockets:
            rendezvous = socket.socket(fileno=plan.sockets[RENDEZVOUS])
            # After a restart, links are already queued. Adopt them now so that JetStream is available to the first
            # client.
            self._adopt_passed(rendezvous)
            nursery.start_soon(self._serve_rendezvous, rendezvous, name="role links")
        for number in range(1, plan.router_number):
            nursery.start_soon(self._maintain_sibling_link, number)
        if plan.is_separate and plan.router_number == 1:
            nursery.start_soon(self._listen, fail, name="role link listener")

    def _adopt(self, fd: int, role: str) -> int:
        kind = _kind_of(role)
        if kind != "link":
            # The role restarted before the engine reported its previous link closed.
            for stale in [cid for cid, known in self._roles.items() if known == role]:
                self._engine.close(stale, CloseReason.DUPLICATE_ROUTE)
        cid = next(self._cids)
        self._roles[cid] = role
        self._engine.adopt(fd, link_handover(cid, kind=kind, account=self._account))
        if (handler := self.handlers.get(kind)) is not None:
            handler.on_open(cid)
        return cid

    def _adopt_passed(self, rendezvous: socket.socket) -> None:
        for link in receive_links(rendezvous):
            if link.role == CONSOLE_ROLE:
                self.on_console_login(link.fd)
            elif link.role == RAFT_ROLE:
                self.on_raft_offer(link.fd)
            else:
                self._adopt(link.fd, link.role)

    async def _serve_rendezvous(self, rendezvous: socket.socket) -> None:
        with rendezvous:
            while True:
                await trio.lowlevel.wait_readable(rendezvous)
                self._adopt_passed(rendezvous)

    async def _maintain_sibling_link(self, number: int) -> None:
        dialer = LinkDialer(self._plan, self._log, rendezvous=sibling_rendezvous(number))
        while True:
            link, closed = await dial_router(dialer), trio.Event()
            self._dialed[self._adopt(link.detach(), f"{ROUTER_ROLE}-{number}")] = closed
            await closed.wait()

    # Separately started roles.

    async def _listen(self, fail: Callable[[str], None]) -> None:
        from natsfleet.shared.role_link import handshake  # Lazy import: rarely used.

        options = self._plan.options.fleet.role_link
        address = options.listen or handshake.router_address(self._plan.options)
        try:
            listener = handshake.listen(address, token=options.token)
        except OSError as error:
            # Only fatal if an address was configured; otherwise the router may be running alone.
            report = self._log.warn if options.address is None else fail
            report(f"Error listening for role links on {address}: {error}")
            return
        self._log.info(f"Listening for role links on {address}")
        admit = partial(
            handshake.authenticate_role,
            token=options.token,
            identity=self._plan.identity,
            check_role=self._rejection_reason,
        )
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
                        nursery.start_soon(self._authenticate, link, admit)

    async def _authenticate(self, link: socket.socket, admit: Callable[[socket.socket], str]) -> None:
        self._handshakes += 1
        try:
            if self._handshakes > HANDSHAKES_MAX:
                raise OSError(f"more than {HANDSHAKES_MAX} handshakes at once")
            role = await trio.to_thread.run_sync(admit, link, abandon_on_cancel=True)
            if role == CONSOLE_ROLE:
                self.on_console_login(link.detach())
            else:
                self._log.info(f"{self.log_prefix(self._adopt(link.detach(), role))} - Connected")
        except OSError as error:
            self._log.error(f"Refused a role link: {error}")
        except Exception as error:
            report_internal_error(self._log, "a role link handshake", error)
        finally:
            self._handshakes -= 1
            link.close()

    def _rejection_reason(self, role: str) -> str:
        """Return why an authenticated role may not connect, or an empty string. Runs in a worker thread."""
        match _kind_of(role):
            case "sibling":
                return "additional routers must be configured with fleet { routers }"
            case "jetstream" if "jetstream" not in self.handlers:
                return "JetStream is not enabled in the router's configuration"
            case "jetstream" if role in tuple(self._roles.values()):
                return "another jetstream_node is already connected"
        return ""

    # Engine events.

    def on_info(self, cid: int, text: bytes) -> None:
        """Pass an INFO to the link's handler."""
        if (handler := self.handlers.get(_kind_of(self._roles[cid]))) is not None:
            handler.on_info(cid, text)

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """Handle a closed connection. Return whether it was a role link."""
        if not (prefix := self.log_prefix(cid)):
            return False
        # The supervisor already logs when one of its roles exits.
        is_expected = not self._plan.is_separate or self._roles[cid] == LINK_ROLE
        should_warn = not is_expected or reason is CloseReason.PROTOCOL_VIOLATION
        (self._log.warn if should_warn else self._log.debug)(f"{prefix} - Closed: {detail or reason.text}")
        if (handler := self.handlers.get(_kind_of(self._roles.pop(cid)))) is not None:
            handler.on_close(cid)
        if cid in self._dialed:
            self._dialed.pop(cid).set()
        return True

    def is_link(self, cid: int) -> bool:
        """Return whether a connection leads to another process of this node."""
        return cid in self._roles

    def find(self, role: str) -> int | None:
        """Return the connection ID of the link to a role."""
        return next((cid for cid, known in self._roles.items() if known == role), None)

    def is_role(self, cid: int) -> bool:
        """Return whether a link carries only a role's own requests, and no traffic from another router's clients."""
        return cid in self._roles and _kind_of(self._roles[cid]) == "link"

    def log_prefix(self, cid: int) -> str:
        """Return the log prefix, or an empty string if `cid` is not a role link."""
        return f"Role link to {self._roles[cid]}" if cid in self._roles else ""


def _kind_of(role: str) -> ConnKind:
    if role == JETSTREAM_ROLE:
        return "jetstream"
    return "sibling" if role.startswith(ROUTER_ROLE) else "link"
