"""Gateway-specific write deadlines."""

from __future__ import annotations

import re

import pytest

from tests.conformance.routes.test_limits import ACCOUNTS, BODY, COUNT, read_throttled
from tests.conftest import Dial
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import fake_gateway, gateway_config
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server


def get_slow_consumer_lines(server: Server) -> list[str]:
    """Return the gateway slow consumer log lines without their connection prefix."""
    lines = [line.partition(" - gid:")[2].partition(" - ")[2] for line in server.log_text().splitlines()]
    return [line for line in lines if line.startswith(("Slow Consumer", "Gateway connection closed: Slow"))]


@pytest.mark.parametrize(("settings", "is_closed"), [("write_timeout: close", True), ("write_timeout: retry", False)])
async def test_write_timeout_policy(server_kind: ServerKind, login: Dial, settings: str, is_closed: bool) -> None:
    async with fake_gateway() as other:
        block = gateway_config(remotes={"GB": other.port}, more=f'write_deadline: "2s"\n{settings}')
        config = f'{block}{ACCOUNTS}write_deadline: "1m"\nmax_pending: 256MB\n'
        async with (
            running_server(server_kind, config=config) as server,
            other.accept_and_sync(gateway_iom=True) as peer,
        ):
            client = await login(server)
            await peer.send_command(2, "X")
            await peer.send(b"RS+ X slow\r\n")
            await peer.send_command(3, "X")
            await peer.read_until_pong()
            await client.send(b"PUB slow %d\r\n%b\r\n" % (len(BODY), BODY) * COUNT)
            bytes_read = await read_throttled(peer, bytes_per_s=12_000_000, at_most=COUNT * len(BODY))
            detected = r"Slow Consumer Detected: WriteDeadline of 2s exceeded with \d+ chunks of \d+ total bytes\."
            await eventually(lambda: get_slow_consumer_lines(server), what="a line about a slow gateway")
            assert re.fullmatch(detected, get_slow_consumer_lines(server)[0]), get_slow_consumer_lines(server)
            if is_closed:
                assert bytes_read < COUNT * len(BODY)
                closed = "Gateway connection closed: Slow Consumer (Write Deadline)"
                await eventually(lambda: any(line.startswith(closed) for line in get_slow_consumer_lines(server)))
            else:
                assert bytes_read >= COUNT * len(BODY)
                assert not any(line.startswith("Gateway connection closed") for line in get_slow_consumer_lines(server))


async def test_varz_omits_write_limits(server_kind: ServerKind) -> None:
    """/varz does report the equivalent cluster options."""
    settings = gateway_config(more='write_deadline: "3s", write_timeout: close')
    async with running_server(server_kind, config=settings, monitoring=True) as server:
        page = (await get(server, "/varz")).json()["gateway"]
        assert page["name"] == "GA" and "write_timeout" not in page and "write_deadline" not in page
