"""Verifies the JWTs and signatures of clients a few at a time, so that a burst of them holds up nothing else.

The engine reads no more from a connection until its CONNECT is decided, and its timeout does not run meanwhile.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from natsfleet.router.auth.logins import Login
from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.router.listeners.accept import CHECKS_MAX, STARTS_MAX
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.net.turns import LoginQueue
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

LOGINS_MAX: Final = 3 * STARTS_MAX
"""Maximum number of logins in one iteration of the event loop. It keeps up with the handshakes of all client listeners."""


class SignedLogins:
    """Starts logins at once while they are few, and otherwise in the order of a `LoginQueue`."""

    __slots__ = ("_connect_handler", "_engine", "_log", "_queue", "_started", "_wakeup")

    def __init__(self, *, connect_handler: ConnectHandler, engine: ForwardingEngine, log: Logger) -> None:
        self._connect_handler = connect_handler
        self._engine = engine
        self._log = log
        self._queue: LoginQueue[Login] = LoginQueue()
        self._started = 0
        self._wakeup = trio.lowlevel.ParkingLot()

    def submit(self, login: Login) -> None:
        self._wakeup.unpark()
        if self._queue or self._started >= LOGINS_MAX:
            self._queue.push(login, since=trio.current_time(), is_urgent=_claims_system_account(login))
        else:
            self._started += 1
            self._connect_handler.logins.start(login)

    async def run(self) -> None:
        """Start the waiting logins, until cancelled."""
        while True:
            self._started = 0
            for _ in range(min(len(self._queue), CHECKS_MAX)):
                self._start_next()
                if self._started == LOGINS_MAX:
                    break
            await (trio.lowlevel.checkpoint() if self._started or self._queue else self._wakeup.park())

    def _start_next(self) -> None:
        waited = self._queue.pop(now := trio.current_time())
        cid = waited.item.client.cid
        if self._connect_handler.pending_client(cid) is None:
            return
        abort = partial(self._engine.close, cid, CloseReason.INTERNAL_ERROR, errors.INTERNAL_ERROR)
        with Boundary(self._log, "a login", on_failure=abort):
            if waited.is_late(now) and self._engine.has_hung_up(cid):
                self._engine.close(cid, CloseReason.CLIENT_CLOSED)
                return
            self._queue.count_turn()
            self._started += 1
            self._connect_handler.logins.start(waited.item)


def _claims_system_account(login: Login) -> bool:
    """The claim is not verified yet, so it decides only the order."""
    options, directory = login.connect_options, login.directory()
    if options is None or directory.system_account is None:
        return False
    if not options.jwt:
        user = directory.nkeys.get(options.nkey)
        return user is not None and user.account == directory.system_account
    # Lazy import: only needed in operator mode.
    from natsfleet.shared.identity.jwt_validation import decode_unverified

    try:
        claims = decode_unverified(options.jwt)
    except (ClaimsError, IndexError):
        return False
    return directory.system_account in (claims.get("iss"), claims["nats"].get("issuer_account"))
