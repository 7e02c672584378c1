"""Import and start the leafnode service once the options enable it, at startup or on a reload."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.net.tls import ChecksFor
from natsfleet.shared.process.role_plan import LEAF_LISTENER, RolePlan

if TYPE_CHECKING:
    from natsfleet.router.auth.directory import AuthDirectory
    from natsfleet.router.leafnodes.registry import LeafPeer
    from natsfleet.router.leafnodes.service import LeafnodeConfig, LeafnodeService
    from natsfleet.shared.system.reports import DuplicateLeafnode, EdgeSite

MOVE_TIMEOUT_S: Final = 2.0


class LeafnodeLauncher:
    """Starts the service at most once and passes it to `on_started`. `cluster` returns the local cluster name."""

    def __init__(
        self,
        plan: RolePlan,
        core: RouterCore,
        nursery: trio.Nursery,
        *,
        cluster: Callable[[], str],
        on_started: Callable[[LeafnodeService], None],
    ) -> None:
        self._plan = plan
        self._core = core
        self._nursery = nursery
        self._cluster = cluster
        self._on_started = on_started
        self._service: LeafnodeService | None = None
        self._config: LeafnodeConfig | None = None
        self._listener_fd = plan.sockets.get(LEAF_LISTENER)

    def peers(self) -> Sequence[LeafPeer]:
        """Return the established leafnode connections."""
        return () if self._service is None else tuple(self._service.registry)

    def list_errors(self) -> list[str]:
        return [] if self._service is None else self._service.list_errors()

    def list_duplicates(self) -> list[DuplicateLeafnode]:
        return [] if self._service is None else list(self._service.connect_handler.duplicates.report(time.time()))

    def list_connected_sites(self) -> list[EdgeSite]:
        if self._service is None:
            return []
        lagging = self._core.engine.select_lagging([peer.cid for peer in self._service.registry])
        return self._service.connect_handler.sites.list_connected(lagging=set(lagging))

    def list_departed_sites(self) -> list[EdgeSite]:
        return [] if self._service is None else self._service.connect_handler.sites.list_departed(time.time())

    def prepare(self, options: Options, directory: AuthDirectory, checks: ChecksFor) -> LeafnodeConfig | None:
        """Compile the leafnode options, or return None if this router has never had leafnodes enabled."""
        if (options.leafnodes is None and self._service is None) or self._plan.router_number > 1:
            return None
        from natsfleet.router.leafnodes.setup import compile_leafnode_config

        return compile_leafnode_config(self._plan, options, directory, checks)

    def apply(self, config: LeafnodeConfig | None) -> None:
        """Start or reload the service with the result of `prepare`."""
        if config is None:
            return
        self._config = config
        if self._service is not None:
            self._service.reload(config)
            return
        from natsfleet.router.leafnodes.setup import build_leafnode_service

        self._service = build_leafnode_service(self._plan, self._core, config, cluster=self._cluster)
        self._on_started(self._service)
        if self._listener_fd is not None:
            listener = socket.socket(fileno=os.dup(self._listener_fd))
            self._nursery.start_soon(self._service.accept, listener, name="leafnodes")
        self._nursery.start_soon(self._service.dial, name="hubs")

    def change_accounts(self, names: Collection[str], directory: AuthDirectory) -> None:
        """Apply changed accounts. Connections are rechecked unless the accounts are new and no remote waits for one."""
        if self._service is None or self._config is None:
            return
        before, remotes = self._config.policy.directory, self._config.remotes.remotes
        policy = replace(self._config.policy, directory=replace(before, accounts=directory.accounts))
        self._config = replace(self._config, policy=policy)
        if any(name in before.accounts for name in names) or any(remote.account in names for remote in remotes):
            self._service.reload(self._config)
        else:
            self._service.connect_handler.policy = policy

    def cluster_changed(self, advertised: AdvertisedCluster, *, renamed: bool) -> None:
        """Advertise the cluster's leafnode URLs, and reconnect to hubs if the cluster was renamed."""
        if self._service is not None:
            self._service.update_urls(advertised.leaf_urls)
            if renamed:
                self._service.on_cluster_renamed()

    def close_listener(self) -> None:
        """Refuse new leafnode connections."""
        if self._listener_fd is not None:
            os.close(self._listener_fd)
            self._listener_fd = None
        if self._service is not None:
            self._service.accepting.cancel()

    def enter_lame_duck(self) -> None:
        """Stop accepting leafnode connections, and ask the leafnodes to move."""
        self.close_listener()
        if self._service is not None:
            self._service.enter_lame_duck()

    async def wait_moved(self) -> None:
        """Wait a limited time for the leafnodes that were asked to move. Those of nats-server stay."""
        with trio.move_on_after(MOVE_TIMEOUT_S):
            while self._service is not None and self._service.has_leaving:
                await trio.sleep(MOVE_TIMEOUT_S / 100)
