"""The role table: each role's module, process name and listeners.

This module is imported first at startup, so it has almost no imports. The listener names must match the constants
defined alongside `RolePlan`.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

ACCEPTS_LINKS: Final = "to"
OPENS_LINKS: Final = "from"
JETSTREAM: Final = "jetstream"
RESOLVER: Final = "resolver"
OTLP: Final = "otlp"
"""Values for `RoleSpec.needs` other than listener names: JetStream, a resolver or an OTLP endpoint is configured."""

_TRIO: Final = (
    "trio",
    "hmac",
    "natsfleet.shared.accounts.registry",
    "natsfleet.shared.process.control_task",
    "natsfleet.shared.role_link.trio_dialer",
    "natsfleet.shared.system.requests",
)
"""The event loop, and the largest modules that the roles which run on it have in common."""


class RoleSpec(Struct, frozen=True, kw_only=True):
    """The definition of one role.

    `module` must provide `run(plan) -> int`. The node is ready when all `essential` roles are ready, and lame duck mode
    ends when they have all finished. `link` selects the role's end of the socket pair used to pass role links:
    `OPENS_LINKS` or `ACCEPTS_LINKS`. On shutdown, roles with a lower `stop_stage` exit before the next stage is
    stopped. `number` numbers the routers from 1 and is 0 for other roles. `libraries` are imported before the fork
    if another role of the node has them too.
    """

    name: str
    module: str
    comm: str
    listeners: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    link: str = ""
    essential: bool = False
    stop_stage: int = 0
    stop_grace_ns: int = 5_000_000_000
    number: int = 0
    libraries: tuple[str, ...] = ()


ROLES: Final = (
    RoleSpec(
        name="router",
        module="natsfleet.router.app",
        comm="nf-router",
        listeners=("nats", "websocket", "mqtt", "cluster", "gateway", "leafnodes"),
        link=ACCEPTS_LINKS,
        essential=True,
        stop_stage=1,
        number=1,
        libraries=_TRIO,
    ),
    RoleSpec(
        name="jetstream_node",
        module="natsfleet.jetstream_node.app",
        comm="nf-jetstream",
        needs=(JETSTREAM,),
        stop_grace_ns=8_000_000_000,  # Docker kills a container after 10 s by default.
        essential=True,
        link=OPENS_LINKS,
        libraries=_TRIO,
    ),
    RoleSpec(
        name="resolver",
        module="natsfleet.resolver.app",
        comm="nf-resolver",
        listeners=("account_server",),
        needs=(RESOLVER,),
        link=OPENS_LINKS,
        essential=True,
        libraries=_TRIO,
    ),
    RoleSpec(
        name="http_api",
        module="natsfleet.http_api.app",
        comm="nf-http",
        listeners=("http_api",),
        needs=("http_api",),
        link=OPENS_LINKS,
    ),
    RoleSpec(
        name="monitor",
        module="natsfleet.monitor.app",
        comm="nf-monitor",
        listeners=("monitoring", "profile"),
        needs=("monitoring", "profile", OTLP),
        link=OPENS_LINKS,
        stop_stage=1,
    ),
)
