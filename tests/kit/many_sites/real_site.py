"""A site that is a natsfleet node. It reaches each node of the hub through a proxy, which can cut the link."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Final

import trio

from natsfleet.shared.wire.edge import format_downward_prefix
from tests.kit.edge_hub import run_edge
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import BlockedDirection, FaultProxy, fault_proxy_to
from tests.kit.many_sites.hub import ShippedHub
from tests.kit.many_sites.origin import Event, format_event_subject
from tests.kit.many_sites.requester import Requester, requester
from tests.kit.many_sites.site import SHARED_USER
from tests.kit.ports import free_ports
from tests.kit.servers import find_natsfleet, server_environment

START_S: Final = 60


class RealSite:
    """`events` has those that the site has acknowledged."""

    def __init__(self, name: str, client: Requester, monitor_port: int, proxies: Sequence[FaultProxy]) -> None:
        self.name: Final = name
        self.client: Final = client
        self.monitor_port: Final = monitor_port
        self.events: list[Event] = []
        self._proxies = proxies

    @property
    def carried_bytes(self) -> int:
        """What its links have carried in both directions, with TLS."""
        return sum(proxy.carried_bytes for proxy in self._proxies)

    async def publish(self, payload: bytes) -> None:
        time_ns, seq = time.time_ns(), len(self.events) + 1
        ack = await self.client.request(format_event_subject(self.name), payload, message_id=str(seq))
        assert ack["seq"] == seq, f"{self.name} has stored event {seq} as {ack}"
        self.events.append(Event(time_ns, payload))

    def cut(self) -> None:
        for proxy in self._proxies:
            proxy.block(BlockedDirection.BOTH)

    def restore(self) -> None:
        for proxy in self._proxies:
            proxy.unblock(blackhole_existing=False)


def _write_shared_config(hub: ShippedHub, name: str, directory: Path, addresses: Sequence[str]) -> Path:
    """Give a site the streams and timeouts of an enrolled one, and the leafnode user of a hub that runs nats-server."""
    urls = ", ".join(f'"tls://{SHARED_USER}:{SHARED_USER}@{address}"' for address in addresses)
    external = f'api: "$JS.hub.API", deliver: "{format_downward_prefix(name)}"'
    directory.mkdir()
    (path := directory / "site.conf").write_text(f"""
        server_name: {name}, ping_interval: "10s", ping_max: 3
        jetstream {{ store_dir: "{directory}", domain: {name} }}
        feature_flags {{ js_ack_fc_v2: true }}
        leafnodes {{ remotes: [{{ urls: [{urls}], tls {{ ca_file: "{hub.fleet.authority.ca_file}", timeout: 5 }} }}] }}
        fleet {{
            streams {{ EVENTS {{ subjects: ["events.{name}.>"], max_age: 7d }} }}
            buckets {{ settings {{ mirror {{ name: settings, external {{ {external} }} }} }} }}
        }}
    """)
    return path


async def _add(hub: ShippedHub, name: str, directory: Path, addresses: Sequence[str]) -> list[str]:
    """Add the site at the hub, and return the arguments of the command that runs it."""
    if hub.enrols:
        added = await run_edge("add", name, "--hub", ",".join(addresses), node=hub.fleet["n1"])
        return ["edge", "join", added["token"], "--dir", str(directory), "--"]
    async with hub.registrar() as registrar:
        await registrar.add(name)
    return ["server", "-c", str(_write_shared_config(hub, name, directory, addresses))]


@contextlib.contextmanager
def _running_node(arguments: Sequence[str], *, port: int, monitor_port: int, log_path: Path) -> Iterator[None]:
    command = [find_natsfleet(), *arguments, "-a", "127.0.0.1", "-p", str(port), "-m", str(monitor_port)]
    with (
        log_path.open("wb") as log,
        subprocess.Popen(command, env=server_environment(), stdout=log, stderr=log, start_new_session=True) as process,
    ):
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def running_clone(hub: ShippedHub, name: str) -> contextlib.AbstractContextManager[None]:
    """Run a second node from a copy of an enrolled site's directory."""
    directory, (port, monitor_port) = hub.fleet.folder / f"{name}-clone", free_ports(2)
    shutil.copytree(hub.fleet.folder / name, directory)
    arguments = ["edge", "join", "--dir", str(directory), "--"]
    return _running_node(arguments, port=port, monitor_port=monitor_port, log_path=directory.with_suffix(".log"))


@contextlib.asynccontextmanager
async def real_site(hub: ShippedHub, name: str) -> AsyncIterator[RealSite]:
    """Add a site and run it."""
    directory, (port, monitor_port) = hub.fleet.folder / name, free_ports(2)
    async with contextlib.AsyncExitStack() as stack:
        proxies = [await stack.enter_async_context(fault_proxy_to(each)) for each in hub.leaf_ports]
        arguments = await _add(hub, name, directory, [f"127.0.0.1:{proxy.port}" for proxy in proxies])
        log_path = directory.with_suffix(".log")
        stack.enter_context(_running_node(arguments, port=port, monitor_port=monitor_port, log_path=log_path))

        async def is_listening() -> bool:
            with contextlib.suppress(OSError):
                await (await trio.open_tcp_stream("127.0.0.1", port)).aclose()
                return True
            return False

        await eventually(is_listening, within_s=START_S, what=f"{name} to start")
        client = await stack.enter_async_context(requester(port))
        await client.request("$JS.API.STREAM.INFO.EVENTS")
        yield RealSite(name, client, monitor_port, proxies)
