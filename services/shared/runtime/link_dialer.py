"""Opens a role's links to the router, under one supervisor or from a separately started role."""

from __future__ import annotations

import socket
from typing import Final

from msgspec.structs import replace

from services.shared.runtime.link_passing import RENDEZVOUS, send_link
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Logger

REDIAL_S: Final = 0.1
REFUSED_REDIAL_S: Final = 2.0


class LinkDialer:
    """`identity` is the node's as of the last link. `rendezvous` names the socket of the plan that leads to the router."""

    def __init__(self, plan: RolePlan, log: Logger, *, rendezvous: str = RENDEZVOUS) -> None:
        self._plan = plan
        self._log = log
        self._rendezvous = plan.sockets.get(rendezvous)
        self._failure = ""
        self.identity = plan.identity

    @property
    def blocks(self) -> bool:
        """Whether `dial` waits for the router, and so belongs in a worker thread."""
        return self._rendezvous is None

    def dial(self) -> socket.socket:
        """A new non-blocking link. Raises OSError."""
        if self._rendezvous is not None:
            return send_link(self._rendezvous, self._plan.role)
        from services.shared.runtime import link_handshake  # Only separately started roles load it.

        options = self._plan.options
        link = link_handshake.connect(link_handshake.router_address(options))
        try:
            welcome = link_handshake.log_in(link, role=self._plan.role, token=options.fleet.role_link.token)
        except OSError:
            link.close()
            raise
        self.identity = replace(self.identity, server_id=welcome.server_id, server_name=welcome.server_name)
        return link

    def connected(self) -> None:
        """Logs that a dial succeeded."""
        self._failure = ""
        if self.blocks:
            self._log.info(f"Connected to the router of {self.identity.server_name}")

    def failed(self, error: OSError) -> float:
        """Logs a failed dial, unless the last one failed in the same way. Returns the seconds to wait."""
        if not self.blocks:
            return REDIAL_S
        from services.shared.runtime.link_handshake import HandshakeError, router_address

        if str(error) != self._failure:
            self._failure = str(error)
            self._log.warn(f"Waiting for the router at {router_address(self._plan.options)}: {error}")
        return REFUSED_REDIAL_S if isinstance(error, HandshakeError) else REDIAL_S
