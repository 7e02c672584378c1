"""Leafnode-specific write deadlines and trusted proxy requirements."""

from __future__ import annotations

import re

import pytest

from tests.conformance.routes.test_limits import BODY, COUNT, read_throttled
from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.user_keys import UserKey, encode_base64url

LISTENER_CONFIG = 'leafnodes { listen: "127.0.0.1:-1", compression: off\n%s }\n'


def get_slow_consumer_lines(server: Server) -> list[str]:
    """Return the leafnode slow consumer log lines without their connection prefix."""
    lines = [line.partition(" - lid:")[2].partition(" - ")[2] for line in server.log_text().splitlines()]
    return [line for line in lines if line.startswith(("Slow Consumer", "Leafnode connection closed: Slow"))]


@pytest.mark.parametrize(
    ("settings", "is_closed"), [("", False), ("write_timeout: close", True), ("write_timeout: retry", False)]
)
async def test_write_timeout_policy(server_kind: ServerKind, login: Dial, settings: str, is_closed: bool) -> None:
    block = LISTENER_CONFIG % f'write_deadline: "2s"\n{settings}'
    config = f'{block}write_deadline: "1m"\nmax_pending: 256MB\n'
    async with running_server(server_kind, config=config) as server, leaf_peer(server) as leaf:
        client = await login(server)
        await leaf.join()
        await leaf.send(b"LS+ slow\r\n")
        await leaf.read_until_pong()
        await client.send(b"PUB slow %d\r\n%b\r\n" % (len(BODY), BODY) * COUNT)
        bytes_read = await read_throttled(leaf, bytes_per_s=12_000_000, at_most=COUNT * len(BODY))
        detected = r"Slow Consumer Detected: WriteDeadline of 2s exceeded with \d+ chunks of \d+ total bytes\."
        await eventually(lambda: get_slow_consumer_lines(server), what="a line about a slow leaf node")
        assert re.fullmatch(detected, get_slow_consumer_lines(server)[0]), get_slow_consumer_lines(server)
        if is_closed:
            assert bytes_read < COUNT * len(BODY)
            closed = "Leafnode connection closed: Slow Consumer (Write Deadline)"
            await eventually(lambda: any(line.startswith(closed) for line in get_slow_consumer_lines(server)))
        else:
            assert bytes_read >= COUNT * len(BODY)
            assert not any(line.startswith("Leafnode connection closed") for line in get_slow_consumer_lines(server))


async def test_varz_omits_write_limits(server_kind: ServerKind) -> None:
    """/varz does report the equivalent cluster options."""
    settings = LISTENER_CONFIG % 'write_deadline: "3s", write_timeout: close'
    async with running_server(server_kind, config=settings, monitoring=True) as server:
        page = (await get(server, "/varz")).json()["leaf"]
        assert page["auth_timeout"] == 2 and "write_timeout" not in page and "write_deadline" not in page


PROXY, UNTRUSTED, NKEY = UserKey(), UserKey(), UserKey()
PROXIED = {
    "one user": ("user: a, password: p, proxy_required: true", True),
    "all users": ("proxy_required: true, users: [ {user: a, password: p} ]", True),
    "a user": ("users: [ {user: a, password: p, proxy_required: true} ]", True),
    "another user": ("users: [ {user: a, password: p}, {user: b, password: p, proxy_required: true} ]", False),
    "an nkey": (f"nkey: {NKEY.public}, proxy_required: true", True),
}


@pytest.mark.parametrize("case", sorted(PROXIED))
async def test_proxy_required(shared_server: StartServer, case: str) -> None:
    authorization, required = PROXIED[case]
    trusted = f"proxies {{ trusted: [ {{ key: {PROXY.public} }} ] }}\n"
    server = shared_server(trusted + LISTENER_CONFIG % f"authorization {{ {authorization} }}")
    for proxy, accepted in ((None, not required), (PROXY, True), (UNTRUSTED, False)):
        async with leaf_peer(server) as leaf:
            nonce = leaf.info["nonce"]
            credentials = {"user": "a", "pass": "p"}
            if case == "an nkey":
                credentials = {"nkey": NKEY.public, "sig": encode_base64url(NKEY.sign(nonce))}
            if proxy is not None:
                credentials["proxy_sig"] = encode_base64url(proxy.sign(nonce))
            await leaf.send_connect(**credentials)
            line = await leaf.line()
            assert line.startswith(b"INFO ") if accepted else line == b"-ERR 'Authorization Violation'"
