"""Soak test servers: processes that are killed, stopped, paused and restarted at a fixed address."""

from __future__ import annotations

import os
import signal
from typing import Any

import httpx
import trio

from tests.cluster.soak.client import SoakClient
from tests.kit.eventually import eventually, pace
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind

ACCOUNTS = ("A", "B")


class Member:
    """A fixed cluster address and the server currently running on it, if any."""

    def __init__(self, kind: ServerKind, *, number: int, client_port: int, cluster_port: int) -> None:
        self.kind = kind
        self.name = f"{kind.value}-{number}"
        self.client_port, self.cluster_port = client_port, cluster_port
        # Routes to solicit, and extra configuration outside and inside the cluster block.
        self.route_ports: list[int] = []
        self.extra_config = self.extra_cluster_config = ""
        self.server: Server | None = None
        self.server_id = ""
        self.clients: list[SoakClient] = []
        self.probers: dict[str, SoakClient] = {}
        self.steady: dict[str, SoakClient] = {}
        self.disturbed = True
        self.logs: list[str] = []

    @property
    def is_up(self) -> bool:
        return bool(self.server_id)

    @property
    def all_clients(self) -> list[SoakClient]:
        return [*self.clients, *self.probers.values(), *self.steady.values()]

    async def start(self) -> None:
        """Start the server and wait until it is ready."""
        urls = ", ".join(f'"nats://127.0.0.1:{port}"' for port in self.route_ports)
        users = ", ".join(f"{name} {{ users: [{{user: {name}, password: {name}}}] }}" for name in ACCOUNTS)
        config = (
            f"server_name: {self.name}\naccounts {{ {users} }}\n"
            f'cluster {{ name: soak, listen: "127.0.0.1:{self.cluster_port}", routes: [{urls}], '
            f"{self.extra_cluster_config} }}\n"
            f"{self.extra_config}\n"
        )
        self.server = Server(
            self.kind, config=config, args=["-D"], monitoring=True, listen=f"127.0.0.1:{self.client_port}"
        )
        await trio.to_thread.run_sync(self.server.wait_ready)
        await self.wait_for_server_id()

    async def wait_for_server_id(self) -> None:
        """Poll /varz until it returns the server ID."""

        async def read_server_id() -> str | None:
            try:
                return (await self.get_json("/varz"))["server_id"]
            except (httpx.HTTPError, KeyError, ValueError):
                return None

        self.server_id = await eventually(read_server_id, within_s=20, poll_s=0.02, what=f"the ID of {self.name}")

    async def get_json(self, path: str) -> Any:
        """Fetch a monitoring endpoint."""
        assert self.server is not None
        return (await get(self.server, path)).json()

    def mark_down(self) -> None:
        """Mark the server as down and drop its clients."""
        self.server_id = ""
        self.disturbed = True
        for client in self.all_clients:
            client.clear_subscriptions()
        self.clients, self.probers, self.steady = [], {}, {}

    async def terminate(self, signum: signal.Signals) -> None:
        """Signal the server and wait until all its processes have exited."""
        server = self.server
        if server is None:
            return
        self.mark_down()

        def terminate() -> None:
            if server.is_running():
                server.signal(signum)
            server.wait_exit()
            server.assert_no_processes_left()

        try:
            await trio.to_thread.run_sync(terminate)
        finally:
            self.logs.append(server.log_text())
            server.discard()
            self.server = None

    def kill_router(self) -> bool:
        """Kill the natsfleet router, which the supervisor then restarts. Return whether one was found."""
        assert self.server is not None
        if (pid := self.server.find_role_pid("nf-router")) is None:
            return False
        self.mark_down()
        os.kill(pid, signal.SIGKILL)
        return True

    async def pause(self, seconds: float) -> None:
        """Suspend all the server's processes for `seconds`, leaving its connections open."""
        assert self.server is not None
        self.disturbed = True
        pids = [self.server.pid, *self.server.descendants()]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            await pace(seconds, why="the length of the fault")
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
