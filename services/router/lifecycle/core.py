"""The result of the first startup stage, on which the router's other components are built."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.auth.directory import AuthDirectory, ListenerKind
from natsfleet.router.auth.logins import Logins
from natsfleet.router.connections.connect_handler import ConnectHandler, RouterConfig
from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.router.connections.info import InfoTemplate
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.steps import Steps
from natsfleet.shared.telemetry.log import Logger


class RouterCore(Struct, frozen=True, kw_only=True):
    """The router components that need no event loop.

    `compile` builds a `RouterConfig` from new options and may raise ValueError. `templates` rebuilds only the INFO
    templates.
    """

    log: Logger
    router_number: int
    compile: Callable[[Options, AdvertisedCluster], Steps[RouterConfig]]
    templates: Callable[[Options, AuthDirectory, AdvertisedCluster], dict[ListenerKind, InfoTemplate]]
    numbers: AccountNumbers
    counts: ConnectionCounts
    engine: ForwardingEngine
    imports: ImportInstaller
    logins: Logins
    connect_handler: ConnectHandler
