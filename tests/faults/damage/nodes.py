"""The nodes of a run. One is damaged. In a cluster, one has missed the latest messages and one is intact."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import trio

from tests.faults.damage.cells import Setting
from tests.kit.direct_gets import try_exchange
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerError, ServerKind

DAMAGED, INTACT, LAGGING = "damaged", "intact", "lagging"
SETTLE_S: Final = 30.0
"""Time allowed for elections and repairs on a busy machine."""
REQUEST_S: Final = 2.0
ACCOUNTS: Final = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
"""
SEGMENT_BYTES: Final = 4 << 20
"""The size of the WAL segment that a node begins when it starts."""


async def ask(js: JetStreamClient, subject: str, *, within_s: float = REQUEST_S, **fields: Any) -> dict[str, Any]:
    """Return the JSON response to a request, or an empty dict if there is none."""
    message = await try_exchange(js, subject, json.dumps(fields).encode() if fields else b"", within_s=within_s)
    return message.json() if message and message.payload else {}


async def insist(js: JetStreamClient, call: str, **fields: Any) -> dict[str, Any]:
    """Repeat an API call until it succeeds."""
    response: dict[str, Any] = {}

    async def succeeds() -> bool:
        nonlocal response
        response = await ask(js, f"$JS.API.{call}", **fields) or response
        return bool(response) and "error" not in response

    try:
        await eventually(succeeds, within_s=SETTLE_S)
    except AssertionError:
        raise AssertionError(f"{call} did not succeed in {SETTLE_S} s: {response or 'no response'}") from None
    return response


class Nodes:
    """Starts and stops the nodes, and keeps their logs."""

    def __init__(self, directory: Path, setting: Setting) -> None:
        self.directory = directory
        self.setting = setting
        self.names = (DAMAGED, INTACT, LAGGING) if setting.is_clustered else (DAMAGED,)
        self._ports = dict(zip(self.names, free_ports(len(self.names)), strict=True))
        self._servers: dict[str, Server] = {}
        self._earlier_logs = dict.fromkeys(self.names, "")

    def store(self, name: str) -> Path:
        return self.directory / name / "jetstream"

    def log(self, name: str) -> str:
        """Return what a node has logged since `nodes` was entered."""
        return self._earlier_logs[name] + (self._servers[name].log_text() if name in self._servers else "")

    def _config(self, name: str) -> str:
        key = f"key: {name}, " if self.setting.is_encrypted else ""
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in self._ports.values())
        cluster = f'cluster {{ name: C1, listen: "127.0.0.1:{self._ports[name]}", routes: [{routes}] }}'
        return (
            f"server_name: {name}\nserver_tags: [{name}]\n{ACCOUNTS}\n{cluster if self.setting.is_clustered else ''}\n"
            f'jetstream {{ {key}store_dir: "{self.directory / name}" }}\n'
        )

    async def start(self, *names: str) -> None:
        """Start nodes. Raise ServerError if one refuses."""
        for name in names:
            self._servers[name] = Server(ServerKind.NATSFLEET, config=self._config(name))
        for name in names:
            await trio.to_thread.run_sync(self._servers[name].wait_ready)

    async def stop(self, *names: str) -> None:
        for name in names:
            self._servers[name].signal(signal.SIGTERM)
        for name in names:
            await trio.to_thread.run_sync(lambda name=name: self._servers[name].wait_exit(within_s=SETTLE_S))
        await self.kill(*names)

    async def kill(self, *names: str) -> None:
        for name in names:
            self._servers[name].kill()
        for name in names:
            self._earlier_logs[name] = self.log(name)
            server = self._servers.pop(name)
            await trio.to_thread.run_sync(server.assert_no_processes_left)
            await trio.to_thread.run_sync(server.discard)

    async def kill_all(self) -> None:
        await self.kill(*self._servers)

    @asynccontextmanager
    async def client(self, name: str, user: str = "app") -> AsyncIterator[JetStreamClient]:
        if not self._servers[name].is_running():
            raise ServerError(f"the node {name} has exited")
        async with jetstream_client(self._servers[name], user) as js:
            yield js

    async def wait_healthy(self, *names: str) -> None:
        """Wait until the health check of each node passes."""
        for name in names:
            async with self.client(name, "sys") as system:
                await _wait_healthy(system, name)

    async def lead_meta_group(self, name: str) -> None:
        async with self.client(name, "sys") as system:

            async def leads() -> bool:
                report = await ask(system, f"$SYS.REQ.SERVER.{system.client.info['server_id']}.JSZ")
                if report.get("data", {}).get("meta_cluster", {}).get("leader") == name:
                    return True
                await ask(system, "$JS.API.META.LEADER.STEPDOWN", placement={"preferred": name})
                return False

            await eventually(leads, within_s=SETTLE_S, what=f"{name} to lead the meta group")

    def renew_stamps(self) -> None:
        """Make copied stores look like the originals. A node that notices a copy distrusts all of its files."""
        stamps = [self.store(name) / "stamp" for name in self.names]
        output = subprocess.run(["stat", "--format=%.9W", *stamps], capture_output=True, text=True, check=True).stdout
        for stamp, created in zip(stamps, output.split(), strict=True):
            stamp.write_text(re.sub(r"\D", "", created))


async def _wait_healthy(system: JetStreamClient, name: str) -> None:
    health: dict[str, Any] = {}

    async def is_healthy() -> bool:
        nonlocal health
        health = (await ask(system, f"$SYS.REQ.SERVER.{system.client.info['server_id']}.HEALTHZ")).get("data", health)
        return health.get("status") == "ok"

    try:
        await eventually(is_healthy, within_s=SETTLE_S)
    except AssertionError:
        raise AssertionError(f"the node {name} is not healthy after {SETTLE_S} s: {health}") from None


@asynccontextmanager
async def nodes_in(directory: Path, setting: Setting) -> AsyncIterator[Nodes]:
    """Provide nodes that are not started yet, and kill those that still run afterwards."""
    nodes = Nodes(directory, setting)
    try:
        yield nodes
    finally:
        with trio.CancelScope(shield=True):
            await nodes.kill_all()
