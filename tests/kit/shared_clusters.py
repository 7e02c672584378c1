"""A cluster that serves many tests in turn, each in an account of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.kit.deployments import Deployment
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster

USERS = [f"test{number}" for number in range(50)]
"""Each has an account of the same name. They are declared in advance, so that no test waits for a reload."""
_ACCOUNTS = "\n".join(f"{user} {{ jetstream: enabled, users: [{{user: {user}, password: {user}}}] }}" for user in USERS)
SETTINGS = ClusterSettings(
    more=f"accounts {{ $SYS {{ users: [{{user: sys, password: sys}}] }}\n{_ACCOUNTS} }}",
    monitoring=True,
    tags={f"n{number}": f'n{number}, "az:{number}"' for number in (1, 2, 3)},
)


class SharedCluster:
    """Three nodes. Each is tagged with its name and with `az:1`, `az:2` or `az:3`."""

    def __init__(self, fleet: Deployment) -> None:
        self._cluster = JetStreamCluster(fleet, settings=SETTINGS).start()
        self._unused = list(USERS)

    @asynccontextmanager
    async def new_account(self) -> AsyncIterator[JetStreamCluster]:
        """Yield the cluster with an unused account as that of its clients, and purge the account afterwards."""
        cluster = self._cluster
        assert self._unused, "every account of the shared cluster has been used; add more to USERS"
        cluster.user = self._unused.pop()
        await cluster.wait_ready()
        await cluster.wait_healthy()
        processes = self._list_processes()
        try:
            yield cluster
        finally:
            print(cluster.fleet.logs())
        assert self._list_processes() == processes, "a process of the shared cluster has ended or started"
        async with cluster.client(user="sys") as system:
            await system.api(f"ACCOUNT.PURGE.{cluster.user}")

    def _list_processes(self) -> dict[str, list[int]]:
        return {name: server.descendants() for name, server in self._cluster.servers.items()}
