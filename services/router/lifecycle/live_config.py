"""The router's active options and advertised cluster, and the configuration compiled from them."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from msgspec.structs import replace

from natsfleet.router.config.compiler import (
    initial_advertised_cluster,
    with_api_forwarding,
)
from natsfleet.router.config.tracing import install_tracing
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.reload import Reloader
from natsfleet.shared.cluster.advertised import AdvertisedCluster, configured_cluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.limits import engine_limits
from natsfleet.shared.linux.process import memory_bytes
from natsfleet.shared.process.batches import run_steps
from natsfleet.shared.process.role_plan import (
    RolePlan,
)
from natsfleet.shared.process.steps import run_at_once

if TYPE_CHECKING:
    from natsfleet.router.auth.directory import AuthDirectory
    from natsfleet.shared.config.jwt.account_changes import AccountChanges, AccountTable


class LiveConfig:
    """Keeps the engine and the CONNECT handler consistent with the options and the advertised cluster."""

    def __init__(self, plan: RolePlan, core: RouterCore) -> None:
        self._core = core
        self.options = plan.options
        self._advertised = initial_advertised_cluster(plan.options, plan.identity)
        self._forwards_api = False
        self._accounts: AccountTable | None = None
        self._unfinished: Reloader | None = None

    @property
    def directory(self) -> AuthDirectory:
        return self._core.connect_handler.config.directory

    @property
    def cluster_name(self) -> str:
        """The advertised cluster name, which can change while a cluster forms."""
        return self._advertised.name

    def prepare(self, options: Options) -> RouterConfig:
        """Compile options without applying them. Raise ValueError if they are invalid."""
        return self._with_forwarding(run_at_once(self._core.compile(options, self._advertised)))

    async def prepare_in_steps(self, options: Options) -> RouterConfig:
        """Like `prepare`, while other tasks run."""
        core, advertised, forwarded = self._core, self._advertised, self._forwards_api
        config = self._with_forwarding(await run_steps(core.compile(options, advertised)))
        before, installed = core.connect_handler.config.imports, self.directory.accounts
        await run_steps(core.imports.compile_ahead(before=before, after=config.imports, installed=installed))
        if advertised.name != self.cluster_name or forwarded != self._forwards_api:
            return self.prepare(options)  # Mappings and imports depend on these.
        if advertised != self._advertised:
            return replace(config, templates=core.templates(options, config.directory, self._advertised))
        return config

    def _with_forwarding(self, config: RouterConfig) -> RouterConfig:
        return with_api_forwarding(config, cluster=self.cluster_name) if self._forwards_api else config

    def apply(self, options: Options, config: RouterConfig) -> None:
        """Activate `options` and the `config` prepared from them. `reauthorize_clients` must follow."""
        self.options, self._accounts = options, None
        self._core.log.debug_enabled, self._core.log.trace_enabled = options.log.debug, options.log.trace
        self._core.engine.configure(engine_limits(options, memory_bytes=memory_bytes()))
        self._unfinished = Reloader(self._core, config, sample=random.sample)
        self._unfinished.apply()

    def change_accounts(self, changes: AccountChanges) -> None:
        """Apply changed accounts, or raise ValueError if they are invalid. `reauthorize_clients` must follow."""
        # Lazy imports: only needed with a resolver.
        from natsfleet.router.config.compiler import with_account_changes
        from natsfleet.shared.config.jwt.account_changes import AccountTable

        table = self._accounts = self._accounts or AccountTable(self.options)
        table.apply(changes)
        self.options = table.options
        config = with_account_changes(self._core.connect_handler.config, changes, table=table, compile=self.prepare)
        self._unfinished = Reloader(self._core, config, only_accounts=changes.names, sample=random.sample)
        self._unfinished.apply()

    async def reauthorize_clients(self) -> None:
        """Check the existing clients that the last change affects, while other tasks run."""
        reloader, self._unfinished = self._unfinished, None
        if reloader is not None:
            await reloader.finish()

    def forward_api(self) -> None:
        """Forward JetStream API requests to nats-server from now on, including after reloads."""
        self._forwards_api = True
        # Only imports change, which leaves nothing to finish.
        Reloader(self._core, self.prepare(self.options), sample=random.sample).apply()

    def advertise(self, advertised: AdvertisedCluster) -> bool:
        """Rebuild the INFO templates for a new cluster name or URL list. Return whether the name changed."""
        core, handler = self._core, self._core.connect_handler
        renamed = advertised.name != self.cluster_name
        if configured_cluster(self.options) is not None:
            self._advertised = advertised
            templates = core.templates(self.options, self.directory, advertised)
            handler.config = replace(handler.config, templates=templates)
        if renamed:
            # Mappings can be scoped to a cluster name.
            handler.config = replace(
                handler.config, mappings=run_at_once(core.compile(self.options, advertised)).mappings
            )
            for name, mappings in handler.config.mappings.items():
                core.engine.install_account(core.numbers.number(name), mappings)
            install_tracing(core.engine, core.numbers, handler.config, before=handler.config.traces)
        return renamed

    def enter_lame_duck(self) -> None:
        """Stop advertising this server's own URLs."""
        self.advertise(replace(self._advertised, lame_duck=True))
