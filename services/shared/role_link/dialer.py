"""Opens a role's links to the router, under one supervisor or from a separately started role."""

from __future__ import annotations

import socket
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.role_link.fd_passing import RENDEZVOUS, send_link
from natsfleet.shared.telemetry.log import Logger

REDIAL_S: Final = 0.1
REFUSED_REDIAL_S: Final = 2.0


class LinkDialer:
    """Dials the router. `rendezvous` is the name of its socket in the plan; `identity` is updated by each handshake."""

    def __init__(self, plan: RolePlan, log: Logger, *, rendezvous: str = RENDEZVOUS) -> None:
        self._plan = plan
        self._log = log
        self._rendezvous = plan.sockets.get(rendezvous)
        self._failure = ""
        self.identity = plan.identity

    @property
    def blocks(self) -> bool:
        """Whether `dial` blocks and must run in a worker thread."""
        return self._rendezvous is None

    def dial(self, role: str = "") -> socket.socket:
        """Open a non-blocking link, under this role's name unless another is given. Raise OSError."""
        role = role or self._plan.role
        if self._rendezvous is not None:
            return send_link(self._rendezvous, role)
        from natsfleet.shared.role_link import handshake  # Only separately started roles load it.

        options = self._plan.options
        link = handshake.connect(handshake.router_address(options))
        try:
            welcome = handshake.log_in(link, role=role, token=options.fleet.role_link.token)
        except OSError:
            link.close()
            raise
        self.identity = replace(self.identity, server_id=welcome.server_id, server_name=welcome.server_name)
        return link

    def on_connected(self) -> None:
        """Log a successful dial."""
        self._failure = ""
        if self.blocks:
            self._log.info(f"Connected to the router of {self.identity.server_name}")

    def on_failed(self, error: OSError) -> float:
        """Log a failed dial unless it repeats the last error, and return the retry delay in seconds."""
        if not self.blocks:
            return REDIAL_S
        from natsfleet.shared.role_link.handshake import HandshakeError, router_address

        if str(error) != self._failure:
            self._failure = str(error)
            self._log.warn(f"Waiting for the router at {router_address(self._plan.options)}: {error}")
        return REFUSED_REDIAL_S if isinstance(error, HandshakeError) else REDIAL_S
