"""Decides whether this node serves the API, or leaves it to a hub or a nats-server in its cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.transport.router_link import RouterLink
from services.shared.accounts.registry import system_account
from services.shared.config.options.node import Options
from services.shared.role_link.info import RouterInfo
from services.shared.telemetry.log import Logger


class ApiSubscriptions:
    """Keeps the API subscriptions current. `listen` subscribes in the given accounts and in no others."""

    def __init__(
        self,
        listen: Callable[[Collection[int]], None],
        accounts: Mapping[int, Account],
        machine: MetaStateMachine,
        router: RouterLink,
        options: Options,
        log: Logger,
    ) -> None:
        self._listen = listen
        self._accounts = accounts
        self._machine = machine
        self._router = router
        self._domain = options.jetstream.domain if options.jetstream else ""
        self._log = log
        self._accepts_requests = False
        remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
        # A hub shares its domain only over a connection in the system account.
        can_extend = any(remote.account == system_account(options) for remote in remotes)
        self._extends_hub = can_extend and options.js_domain.extension_hint == "will_extend"
        self._defers_to_hub: bool | None = None

    def enable(self) -> None:
        """Start accepting requests."""
        self._accepts_requests = True
        self.update()

    def on_router_info(self, info: RouterInfo) -> None:
        """Learn that another server runs JetStream for this domain. This holds until a restart."""
        if (info.extends_hub or info.joins_nats_server) and not self._extends_hub:
            self._extends_hub = True
            self.update()

    def update(self) -> None:
        """Subscribe to the accounts' API, unless a hub or nats-server serves it and there are no local streams."""
        if not self._accepts_requests:
            return
        defers = self._extends_hub and not self._machine.assignments
        self._listen(() if defers else [number for number, account in self._accounts.items() if account.has_own_api])
        if not self._extends_hub or defers == self._defers_to_hub:
            return
        self._defers_to_hub = defers
        self._router.defer_to_hub(defers)
        if self._router.info.joins_nats_server and defers:
            self._log.info("JetStream in this cluster is run by nats-server; this node stores no streams")
        elif self._router.info.joins_nats_server:
            self._log.error(
                "This node has streams, and a nats-server in its cluster runs JetStream too. Clients see different streams "
                "on each: separate the two, or give them different domains"
            )
        elif defers:
            self._log.info(f"Extending JetStream domain {self._domain!r}: the hub answers API requests")
        else:
            self._log.error(
                f"JetStream not extended: this leafnode shares domain {self._domain!r} with its hub but has streams "
                "of its own. Give it another domain, or move the streams to the hub and restart"
            )
