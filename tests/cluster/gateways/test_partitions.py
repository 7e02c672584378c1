"""Gateway partitions that leave TCP connections open: detection by pings, and recovery."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field

import pytest

from tests.kit.clusters import PAIRS, pair_name
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import BlockedDirection, FaultProxy, fault_proxy_to
from tests.kit.gateway_peer import gateway_config
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.superclusters import ACCOUNTS, open_client, read_until_pong, wait_for_full_mesh

# The interval also applies to clients, which answer PINGs only while the test reads from them.
PINGS = 'ping_interval: "800ms"\nping_max: 2\n'
SLOW_PINGS = 'ping_interval: "5s"\nping_max: 2\n'
DETECTION_TIMEOUT_S = 8.0
RECOVERY_TIMEOUT_S = 10.0
SUBJECTS = 30

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)


@dataclass(kw_only=True)
class Side:
    """A single-server cluster, the proxy in front of its gateway port, and its client's subscriptions."""

    name: str
    server: Server
    proxy: FaultProxy
    client: RawClient
    subscriptions: dict[str, int] = field(default_factory=dict)

    async def subscribe(self, numbers: range) -> None:
        """Add a plain and a queue subscription for each number."""
        for number in numbers:
            subject = f"{self.name}.{number}"
            self.subscriptions[subject] = number
            await self.client.send(f"SUB {subject} 1{number}\r\nSUB {subject} group 2{number}\r\n".encode())
        await read_until_pong(self.client)

    async def unsubscribe(self, numbers: range) -> None:
        for number in numbers:
            del self.subscriptions[f"{self.name}.{number}"]
            await self.client.send(f"UNSUB 1{number}\r\nUNSUB 2{number}\r\n".encode())
        await read_until_pong(self.client)

    async def get_connection_ids(self) -> dict[str, int]:
        """Return the gateway connection IDs by direction."""
        page = (await get(self.server, "/gatewayz")).json()
        rows = {
            "out": [*page["outbound_gateways"].values()],
            "in": [row for found in page["inbound_gateways"].values() for row in found],
        }
        return {
            direction: row["connection"]["cid"]
            for direction, found in rows.items()
            for row in found
            if "connection" in row
        }

    async def get_remote_interest(self) -> set[str]:
        """Return the subjects of the remote cluster's interest, as listed in /gatewayz."""
        page = (await get(self.server, "/gatewayz?acc_name=X&subs=1")).json()
        accounts = [row for gateway in page["outbound_gateways"].values() for row in gateway.get("accounts") or ()]
        return {subject for account in accounts for subject in account.get("subscriptions_list") or ()}


@asynccontextmanager
async def two_sides(kinds: Kinds, *, pings: str = PINGS) -> AsyncIterator[tuple[Side, Side]]:
    """Run two clusters whose configured and advertised gateway URLs all point to proxies."""
    async with AsyncExitStack() as stack:
        ports = free_ports(2)
        proxies = [await stack.enter_async_context(fault_proxy_to(port)) for port in ports]
        servers: list[Server] = []
        for index, kind in enumerate(kinds):
            config = gateway_config(
                name=f"G{index}",
                remotes={f"G{1 - index}": proxies[1 - index].port},
                listen=f"127.0.0.1:{ports[index]}",
                more=f'advertise: "127.0.0.1:{proxies[index].port}"',
            )
            running = running_server(kind, config=config + ACCOUNTS + pings, monitoring=True)
            servers.append(await stack.enter_async_context(running))
        one, other = sides = [
            Side(
                name=f"G{index}",
                server=server,
                proxy=proxies[index],
                client=await stack.enter_async_context(open_client(server)),
            )
            for index, server in enumerate(servers)
        ]
        await wait_for_full_mesh([one.client, other.client])
        for side in sides:
            await side.subscribe(range(SUBJECTS))
        await assert_converged(one, other, within_s=RECOVERY_TIMEOUT_S)
        yield one, other


def drop_one_way(sender: Side, receiver: Side) -> None:
    """Block traffic from `sender` to `receiver` on both gateway connections."""
    receiver.proxy.block(BlockedDirection.TO_LISTENER)
    sender.proxy.block(BlockedDirection.TO_DIALER)


async def ping_clients(one: Side, other: Side) -> None:
    """Answer pending server PINGs and assert that neither client received a message."""
    for side in (one, other):
        await side.client.ping_pong()


async def wait_for_disconnect(one: Side, other: Side, before: list[dict[str, int]]) -> None:
    """Wait until both sides have closed all the connections in `before`."""

    async def are_gone() -> bool:
        await ping_clients(one, other)
        for side, cids in zip((one, other), before, strict=True):
            if set(cids.values()) & set((await side.get_connection_ids()).values()):
                return False
        return True

    await eventually(are_gone, within_s=DETECTION_TIMEOUT_S, what="both sides to disconnect")


async def assert_converged(one: Side, other: Side, *, within_s: float) -> None:
    """Wait until both sides are connected and have exact interest, then verify it by publishing."""

    async def is_known() -> bool:
        await ping_clients(one, other)
        for near, far in ((one, other), (other, one)):
            if set(await near.get_connection_ids()) != {"out", "in"} or await near.get_remote_interest() != set(
                far.subscriptions
            ):
                return False
        return True

    await eventually(is_known, within_s=within_s, what="interest to propagate")
    for near, far in ((one, other), (other, one)):
        await ping_clients(one, other)
        for number in range(2 * SUBJECTS):
            await near.client.send(b"PUB %s.%d 1\r\n?\r\n" % (far.name.encode(), number))
        await near.client.send(b"PUB %s.end 0\r\n\r\n" % far.name.encode())
        await near.client.ping_pong()
        received: list[bytes] = []

        async def all_received(far: Side = far, received: list[bytes] = received) -> bool:
            received += await read_until_pong(far.client)
            return len(received) >= 2 * len(far.subscriptions)

        await eventually(all_received, what="messages on all subscribed subjects")
        got = sorted(item.split()[2].decode() for item in received)
        assert got == sorted(f"{sid_prefix}{number}" for number in far.subscriptions.values() for sid_prefix in (1, 2))


async def change_subscriptions(one: Side, other: Side) -> None:
    for side in (one, other):
        await side.unsubscribe(range(SUBJECTS // 2))
        await side.subscribe(range(SUBJECTS, SUBJECTS + SUBJECTS // 3))


@pytest.mark.matrix
@pytest.mark.parametrize("drop_pending", [False, True], ids=["late", "never"])
@pytest.mark.parametrize("sender", [0, 1], ids=["first", "second"])
@pairs
async def test_one_way_partition_is_detected(kinds: Kinds, sender: int, drop_pending: bool) -> None:
    """Blocking one direction breaks the gateway. In-flight data is either delayed or dropped."""
    async with two_sides(kinds) as sides:
        before = [await side.get_connection_ids() for side in sides]
        drop_one_way(sides[sender], sides[1 - sender])
        await change_subscriptions(*sides)
        await wait_for_disconnect(*sides, before)
        for side in sides:
            side.proxy.unblock(blackhole_existing=drop_pending)
        await assert_converged(*sides, within_s=RECOVERY_TIMEOUT_S)


@pairs
async def test_reconnect_after_full_partition(kinds: Kinds) -> None:
    async with two_sides(kinds) as sides:
        before = [await side.get_connection_ids() for side in sides]
        for side in sides:
            side.proxy.block(BlockedDirection.BOTH)
        await change_subscriptions(*sides)
        await wait_for_disconnect(*sides, before)
        for side in sides:
            side.proxy.unblock(blackhole_existing=True)
        await assert_converged(*sides, within_s=RECOVERY_TIMEOUT_S)


@pairs
async def test_connections_survive_short_partition(kinds: Kinds) -> None:
    """Data sent during the partition arrives late on the same connections."""
    async with two_sides(kinds, pings=SLOW_PINGS) as sides:
        before = [await side.get_connection_ids() for side in sides]
        for side in sides:
            side.proxy.block(BlockedDirection.BOTH)
        await change_subscriptions(*sides)
        for side in sides:
            side.proxy.unblock(blackhole_existing=False)
        await assert_converged(*sides, within_s=RECOVERY_TIMEOUT_S)
        assert [await side.get_connection_ids() for side in sides] == before
