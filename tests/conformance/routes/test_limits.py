"""Route-specific ping settings, write deadlines and reconnect backoff."""

from __future__ import annotations

import re
from datetime import datetime
from itertools import pairwise

import pytest
import trio

from tests.conftest import Dial
from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually, pace
from tests.kit.monitoring import get
from tests.kit.route_peer import RoutePeer, route_peer
from tests.kit.servers import Server, ServerKind, running_server

ACCOUNTS = "accounts { X { users: [{user: x, password: x}] } }\nno_auth_user: x\n"
BODY = b"z" * 1_000_000
STALE = b"-ERR 'Stale Connection'"
COUNT = 64


@pytest.mark.parametrize(("ping_max", "interval"), [(1, "1s"), (4, "500ms")])
async def test_cluster_ping_settings_override_top_level(server_kind: ServerKind, ping_max: int, interval: str) -> None:
    # The handshake must finish within `ping_max + 1` intervals.
    settings = f'ping_interval: "{interval}", ping_max: {ping_max}'
    config = cluster_config(more=settings) + 'ping_interval: "1h"\nping_max: 9\n'
    async with running_server(server_kind, config=config) as server, route_peer(server) as peer:
        await peer.handshake()
        peer.answers_pings, peer.pings = False, 0
        assert (await peer.read_until_closed())[-1] == STALE
        assert peer.pings == ping_max


async def test_ping_settings_default_to_top_level(server_kind: ServerKind) -> None:
    config = cluster_config() + 'ping_interval: "500ms"\nping_max: 3\n'
    async with running_server(server_kind, config=config, monitoring=True) as server, route_peer(server) as peer:
        await peer.handshake()
        peer.answers_pings, peer.pings = False, 0
        assert (await peer.read_until_closed())[-1] == STALE
        assert peer.pings == 3

        async def is_counted() -> bool:
            page = (await get(server, "/varz")).json()
            return (page["stale_connections"], page["stale_connection_stats"]["routes"]) == (1, 1)

        await eventually(is_counted, what="/varz to count one stale route")


def get_slow_consumer_lines(server: Server) -> list[str]:
    """Return the route slow consumer log lines without their connection prefix."""
    lines = [line.partition(" - rid:")[2].partition(" - ")[2] for line in server.log_text().splitlines()]
    return [line for line in lines if line.startswith(("Slow Consumer", "Router connection closed: Slow"))]


def count_missed_deadlines(server: Server) -> tuple[int, int]:
    """Return the number of missed write deadlines in the log, and how many of them were new detections."""
    lines = [line.split(":")[0] for line in get_slow_consumer_lines(server)]
    detected = lines.count("Slow Consumer Detected")
    return detected + lines.count("Slow Consumer State"), detected


async def read_throttled(peer: RoutePeer, *, bytes_per_s: int, at_most: int) -> int:
    """Read at `bytes_per_s` until EOF or `at_most` bytes, and return the number of bytes read."""
    bytes_read, started = 0, trio.current_time()
    while bytes_read < at_most:
        data = await peer.receive_raw(65_536)
        if not data:
            break
        bytes_read += len(data)
        await pace(started + bytes_read / bytes_per_s - trio.current_time(), why="a slow reader")
    return bytes_read


@pytest.mark.parametrize(
    ("settings", "is_closed"), [("", False), ("write_timeout: close", True), ("write_timeout: retry", False)]
)
async def test_write_timeout_policy(server_kind: ServerKind, login: Dial, settings: str, is_closed: bool) -> None:
    block = cluster_config(more=f'write_deadline: "2s"\n{settings}')
    config = f'{block}{ACCOUNTS}write_deadline: "1m"\nmax_pending: 256MB\n'
    async with (
        running_server(server_kind, config=config, monitoring=True) as server,
        route_peer(server) as peer,
    ):
        client = await login(server)
        await peer.handshake()
        await peer.send(b"RS+ X slow\r\n")
        await peer.read_until_pong()
        await client.send(b"PUB slow %d\r\n%b\r\n" % (len(BODY), BODY) * COUNT)
        bytes_read = await read_throttled(peer, bytes_per_s=12_000_000, at_most=COUNT * len(BODY))
        detected = r"Slow Consumer Detected: WriteDeadline of 2s exceeded with \d+ chunks of \d+ total bytes\."
        await eventually(lambda: get_slow_consumer_lines(server), what="a line about a slow route")
        assert re.fullmatch(detected, get_slow_consumer_lines(server)[0]), get_slow_consumer_lines(server)
        if is_closed:
            assert bytes_read < COUNT * len(BODY)
            closed = "Router connection closed: Slow Consumer (Write Deadline)"
            await eventually(lambda: any(line.startswith(closed) for line in get_slow_consumer_lines(server)))
        else:
            assert bytes_read >= COUNT * len(BODY)
            assert not any(line.startswith("Router connection closed") for line in get_slow_consumer_lines(server))
        page = (await get(server, "/varz")).json()
        # Only the first missed deadline counts until the route recovers, except in the total of nats-server 2.15.1.
        total, routes = page["slow_consumers"], page["slow_consumer_stats"]["routes"]
        await eventually(lambda: count_missed_deadlines(server)[1] == routes, what=f"{routes} lines about a detection")
        if server_kind is ServerKind.NATSFLEET:
            assert total == routes
        else:
            await eventually(lambda: count_missed_deadlines(server)[0] == total, what=f"{total} lines about deadlines")


async def test_varz_reports_write_limits(server_kind: ServerKind) -> None:
    plain, settings = cluster_config(), cluster_config(more='write_deadline: "3s", write_timeout: close')
    async with running_server(server_kind, config=settings, monitoring=True) as server:
        page = (await get(server, "/varz")).json()["cluster"]
        assert (page["write_deadline"], page["write_timeout"]) == (3_000_000_000, "close")
    async with running_server(server_kind, config=plain, monitoring=True) as server:
        page = (await get(server, "/varz")).json()["cluster"]
        assert "write_timeout" not in page and "write_deadline" not in page


def get_attempt_times(server: Server) -> list[float]:
    """Return the timestamps of failed connection attempts, in seconds."""
    times = []
    for line in server.log_text().splitlines():
        if re.search(r"Error trying to connect to route \(attempt [1-4]\): dial tcp 127.0.0.1:1: ", line):
            [stamp] = re.findall(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}", line)
            times.append(datetime.strptime(stamp, "%Y/%m/%d %H:%M:%S.%f").timestamp())
    return times


def assert_retry_delays(times: list[float], *, backoff: bool) -> None:
    """Assert that the delays are 1, 2 and 4 s with backoff and 1 s without. A stall may lengthen any one of them."""
    first, second, third = delays = [later - earlier for earlier, later in pairwise(times[:4])]
    if backoff:
        assert second > 1.6 and third > 3.2 and third > 1.6 * min(first, second), delays
    else:
        assert min(second, third) < 1.6, delays


@pytest.mark.parametrize("backoff", [True, False])
async def test_connect_backoff(server_kind: ServerKind, backoff: bool) -> None:
    config = cluster_config(routes=(1,), more=f"pool_size: -1, connect_backoff: {str(backoff).lower()}")
    async with running_server(server_kind, config=config + "connect_error_reports: 1\n") as server:
        await eventually(lambda: len(get_attempt_times(server)) >= 4, within_s=20, what="four attempts")
        assert_retry_delays(get_attempt_times(server), backoff=backoff)
