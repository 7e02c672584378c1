"""The router's entry point to OCSP. It does nothing, and loads no library, until a configuration needs it."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Protocol

import trio
from msgspec import Struct, to_builtins

from natsfleet.router.ocsp.settings import OcspSettings, compile_ocsp
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.router.ocsp.checks import OcspChecks, OcspEvent
    from natsfleet.shared.config.options.tls import TlsOptions
    from natsfleet.shared.engine.native import ForwardingEngine, TlsServer, TlsSession
    from natsfleet.shared.net.tls import HandshakeChecks, LinkKind


class PublishAdvisory(Protocol):
    """Publishes a system event on `$SYS.SERVER.<ID>.<suffix>`."""

    def __call__(self, suffix: str, *, kind: str, fields: Mapping[str, object], wall_ns: int) -> None: ...


class OcspService:
    """Follows the configuration. Its tasks run in `nursery`, and `fail` stops the server."""

    def __init__(
        self,
        nursery: trio.Nursery,
        engine: ForwardingEngine,
        *,
        is_first_router: bool,
        publish: PublishAdvisory,
        fail: Callable[[str], None],
        log: Logger,
    ) -> None:
        self._nursery = nursery
        self._engine = engine
        self._is_first_router = is_first_router
        self._publish = publish
        self._fail = fail
        self._log = log
        self._settings: OcspSettings | None = None
        self.active: OcspChecks | None = None

    def prepare(self, options: Options) -> OcspSettings:
        """Compile the options without applying them. Raise ValueError if they cannot work."""
        return compile_ocsp(options, is_first_router=self._is_first_router)

    def apply(self, settings: OcspSettings) -> None:
        """Use the result of `prepare` for later handshakes."""
        if settings == self._settings:
            return
        self._settings = settings
        for warning in settings.warnings:
            self._log.warn(warning)
        if self.active is None and (settings.staples or settings.cache is not None):
            from natsfleet.router.ocsp.checks import OcspChecks

            self.active = OcspChecks(
                self._nursery, self._engine, publish=self._publish_event, fail=self._fail, log=self._log
            )
        if self.active is not None:
            self.active.apply(settings)

    async def wait_for_staples(self) -> None:
        """Wait for the first responses. Raise ValueError if the server must not start."""
        if self.active is not None:
            await self.active.wait_for_staples()

    def cache_statistics(self) -> Mapping[str, object]:
        """Return `ocsp_peer_cache` of VARZ, which is empty if there is no cache."""
        statistics = None if self.active is None else self.active.cache_statistics()
        return {} if statistics is None else dict(to_builtins(statistics))

    def checks_for(self, kind: LinkKind, tls: TlsOptions) -> HandshakeChecks:
        """Return the checks for the handshakes of one `tls` block."""
        return _BlockChecks(self, kind, tls)

    def _publish_event(self, event: OcspEvent) -> None:
        self._publish(event.SUBJECT, kind=event.TYPE, fields=to_builtins(event), wall_ns=time.time_ns())


class _BlockChecks(Struct, frozen=True):
    service: OcspService
    kind: LinkKind
    tls: TlsOptions

    async def before_accept(self, server: TlsServer) -> None:
        if self.service.active is not None:
            await self.service.active.staple(self.kind, self.tls, server)

    async def after_handshake(self, session: TlsSession, *, accepted_by: TlsServer | None) -> None:
        if self.service.active is not None:
            await self.service.active.check_peer(self.kind, self.tls, session, accepted_by)
