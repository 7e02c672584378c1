"""The request and the response of `HEALTHZ`, which the router answers unless the node has JetStream."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct, field

from natsfleet.shared.system.requests import RequestOptions


class HealthzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "HealthzEventOptions"

    js_enabled: bool = field(default=False, name="js-enabled")
    js_enabled_only: bool = field(default=False, name="js-enabled-only")
    js_server_only: bool = field(default=False, name="js-server-only")
    js_meta_only: bool = field(default=False, name="js-meta-only")
    leaf_remotes_connected: bool = field(default=False, name="leaf-remotes-connected")
    account: str = ""
    stream: str = ""
    consumer: str = ""
    details: bool = False

    @property
    def is_liveness(self) -> bool:
        """Whether the request only asks if the node runs."""
        return self.js_enabled or self.js_enabled_only

    @property
    def is_local(self) -> bool:
        """Whether the request is a liveness or readiness probe, which depends only on this node."""
        return self.is_liveness or self.js_server_only


class HealthError(Struct, frozen=True, kw_only=True, omit_defaults=True):
    type: str
    account: str = ""
    stream: str = ""
    consumer: str = ""
    error: str


class Fault(Struct, frozen=True):
    """A failed check, and the HTTP status that it causes."""

    status_code: int
    detail: HealthError


class Healthz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    status: str
    status_code: int
    error: str = ""
    errors: list[HealthError] = []


def check_options(options: HealthzOptions) -> Fault | None:
    """Return the fault of a request whose options do not fit together."""
    if options.leaf_remotes_connected:
        error = '"leaf-remotes-connected" is only available at /healthz on the monitoring port'
        return Fault(400, HealthError(type="BAD_REQUEST", error=error))
    if options.stream and not options.account:
        return Fault(
            400, HealthError(type="BAD_REQUEST", error='"account" must not be empty when checking stream health')
        )
    if options.consumer and not options.stream:
        return Fault(
            400, HealthError(type="BAD_REQUEST", error='"stream" must not be empty when checking consumer health')
        )
    return None


def check_listeners(closed: Sequence[str]) -> Fault | None:
    """Return the fault of a node whose listeners with these names have stopped accepting."""
    error = f"failed to be ready for connections after 1ms: {', '.join(closed)}"
    return Fault(500, HealthError(type="CONNECTION", error=error)) if closed else None


def check_routers(options: HealthzOptions, *, silent_count: int) -> Fault | None:
    """Return the fault of a node with routers that do not answer. The kernel still gives them their share of the clients."""
    if not silent_count or options.is_liveness:
        return None
    return Fault(503, HealthError(type="CONNECTION", error=f"{silent_count} of the node's routers stopped answering"))


def build_healthz(options: HealthzOptions, faults: Sequence[Fault]) -> Healthz:
    """Return the response. The first fault decides its status."""
    if not faults:
        return Healthz(status="ok", status_code=200)
    code = faults[0].status_code
    if options.details:
        return Healthz(status="error", status_code=code, errors=[fault.detail for fault in faults])
    return Healthz(
        status="error" if code in (400, 500) else "unavailable", status_code=code, error=faults[0].detail.error
    )
