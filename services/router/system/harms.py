"""Counts the connections that a router refuses or closes, and what its engine refuses or drops."""

from __future__ import annotations

import time
from typing import Final

import trio

from natsfleet.router.auth.directory import UserKind
from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.connections.metadata import ConnectionMetadata, decode_metadata
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.system.causes import CLOSE_CAUSES, Cause
from natsfleet.shared.system.harms import HarmCounts
from natsfleet.shared.system.reports import Harm
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.wire.close_reasons import CloseReason

COLLECT_INTERVAL_S: Final = 5.0


def _describe(client: ConnectionMetadata) -> str:
    name = client.name or client.mqtt_client
    return f"client {name} at {client.ip}" if name else f"a client at {client.ip}"


class RouterHarms:
    """The harm in one router."""

    def __init__(self, core: RouterCore) -> None:
        self._core = core
        self._counts = HarmCounts()

    def add(self, cause: Cause, detail: str) -> None:
        """Count harm that belongs to no account."""
        self._counts.add(cause, time.time(), detail=detail)

    def on_closed(self, closed: ClosedConnection) -> None:
        """Count the close of a client or a leafnode, if the router has forced it."""
        if (cause := CLOSE_CAUSES.get(closed.reason)) is not None:
            client = decode_metadata(closed.metadata)
            if closed.reason is CloseReason.AUTHENTICATION_EXPIRED and client.user_kind is UserKind.ISSUER:
                return  # Such tokens are meant to be short-lived. A client that cannot renew its token fails to log in.
            detail = f"{_describe(client)}: {closed.reason_text}"
            self._counts.add(cause, time.time(), account=client.account, detail=detail)

    def on_refused(self, reason: CloseReason, detail: str) -> None:
        """Like `on_closed`, for a route, a gateway or a TLS handshake."""
        if (cause := CLOSE_CAUSES.get(reason)) is not None:
            self.add("peer_rejected" if cause == "login" else cause, detail)

    async def run(self) -> None:
        """Take the engine's counts regularly, because they have no times."""
        while True:
            await trio.sleep(COLLECT_INTERVAL_S)
            with Boundary(self._core.log, "the count of refusals"):
                self._collect()

    def report(self) -> list[Harm]:
        self._collect()
        return self._counts.report(time.time())

    def _collect(self) -> None:
        engine = self._core.engine

        def describe_client(cid: int) -> str:
            views = [view for view in engine.connections([cid]) if view.metadata]
            return _describe(decode_metadata(views[0].metadata)) if views else ""

        self._counts.add_refusals(
            engine.take_refusals(), time.time(), account_name=self._core.numbers.name, describe_client=describe_client
        )
