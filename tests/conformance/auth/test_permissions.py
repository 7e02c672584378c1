"""Permissions of configured users: defaults, reload and validation.

`test_client_permissions.py` covers error messages, queue permissions, delivery filtering and responses.
"""

from __future__ import annotations

import signal

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.raw_client import RawClient
from tests.kit.servers import ServerKind, expect_start_failure, running_server

DEFAULTS = """
authorization {
  default_permissions: { publish: "open.>", subscribe: ["open.>", "_INBOX.>"] }
  users: [
    { user: plain, password: p }
    { user: own, password: p, permissions: { publish: "own.>" } }
    { user: empty, password: p, permissions: { publish: {}, subscribe: {} } }
  ]
}
"""
RESPONDER = """
authorization { users: [
  { user: root, password: p }
  { user: responder, password: p, permissions: {
      publish: { allow: ["metrics"], deny: ["reply.>"] }, subscribe: "svc", allow_responses: { max: 1, ttl: "10s" } } }
] }
"""


async def connect_as(login: Dial, server: object, name: str) -> RawClient:
    client: RawClient = await login(server, user=name, **{"pass": "p"})
    return client


async def expect_publish(client: RawClient, subject: str, *, allowed: bool) -> None:
    await client.send(f"PUB {subject} 0\r\n\r\n".encode())
    if not allowed:
        await client.expect_err(f'Permissions Violation for Publish to "{subject}"')
    await client.ping_pong()


async def expect_subscribe(client: RawClient, subject: str, *, allowed: bool) -> None:
    await client.send(f"SUB {subject} {subject}\r\n".encode())
    if not allowed:
        await client.expect_err(f'Permissions Violation for Subscription to "{subject}"')
    await client.ping_pong()


@pytest.mark.parametrize(
    ("name", "allowed_pub", "denied_pub", "allowed_sub", "denied_sub"),
    [
        ("plain", "open.a", "own.a", "open.>", "own.a"),
        ("own", "own.a", "open.a", "anything.>", ""),
        ("empty", "anything", "", "anything.>", ""),
    ],
)
async def test_default_permissions(
    shared_server: StartServer,
    login: Dial,
    name: str,
    allowed_pub: str,
    denied_pub: str,
    allowed_sub: str,
    denied_sub: str,
) -> None:
    c = await connect_as(login, shared_server(DEFAULTS), name)
    await expect_publish(c, allowed_pub, allowed=True)
    await expect_subscribe(c, allowed_sub, allowed=True)
    if denied_pub:
        await expect_publish(c, denied_pub, allowed=False)
    if denied_sub:
        await expect_subscribe(c, denied_sub, allowed=False)


async def test_allow_responses_overrides_deny(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(RESPONDER)
    root, responder = await connect_as(login, server, "root"), await connect_as(login, server, "responder")
    await responder.subscribe("svc")
    await root.subscribe("reply.>", sid="r")
    await root.send(b"PUB svc reply.one 0\r\n\r\n")
    await responder.expect(b"MSG svc 1 reply.one 0\r\n\r\n")
    await expect_publish(responder, "reply.one", allowed=True)
    await root.expect(b"MSG reply.one r 0\r\n\r\n")
    await expect_publish(responder, "reply.one", allowed=False)
    await expect_publish(responder, "metrics", allowed=True)


RELOAD = """
authorization {{ users: [
  {{ user: kept, password: p, permissions: {{ subscribe: [{subjects}] }} }}
  {more}
] }}
"""


async def test_reload_removes_unauthorized_subscription(server_kind: ServerKind, login: Dial) -> None:
    config = RELOAD.format(subjects="x.a, x.b", more="{ user: root, password: p }")
    async with running_server(server_kind, config=config) as server:
        kept, root = await connect_as(login, server, "kept"), await connect_as(login, server, "root")
        await kept.subscribe("x.a", sid="1")
        await kept.subscribe("x.b", sid="2", queue="q")
        server.write_config(RELOAD.format(subjects="x.a", more="{ user: root, password: p }"))
        server.signal(signal.SIGHUP)
        await kept.expect_err('Permissions Violation for Subscription to "x.b" using queue "q" (sid "2")')
        await root.publish("x.b")
        await root.publish("x.a")
        await kept.expect(b"MSG x.a 1 0\r\n\r\n")
        await kept.ping_pong()


async def test_reload_disconnects_removed_user_silently(server_kind: ServerKind, login: Dial) -> None:
    config = RELOAD.format(subjects="x", more="{ user: gone, password: p }")
    async with running_server(server_kind, config=config) as server:
        kept, removed = await connect_as(login, server, "kept"), await connect_as(login, server, "gone")
        server.write_config(RELOAD.format(subjects="x", more=""))
        server.signal(signal.SIGHUP)
        await removed.expect_closed()
        await kept.ping_pong()


async def test_reload_disconnects_on_password_change(server_kind: ServerKind, login: Dial) -> None:
    config = "authorization {{ users: [ {{ user: a, password: {password} }} ] }}"
    async with running_server(server_kind, config=config.format(password="p")) as server:
        c = await connect_as(login, server, "a")
        server.write_config(config.format(password="q"))
        server.signal(signal.SIGHUP)
        await c.expect_err_and_close("Authorization Violation")
        await login(server, user="a", **{"pass": "q"})


@pytest.mark.parametrize("subject", ["a..b", "a b c", "a.>.b"])
def test_invalid_permission_subject_fails_startup(server_kind: ServerKind, subject: str) -> None:
    config = f'authorization {{ users: [ {{ user: u, password: p, permissions: {{ publish: ["{subject}"] }} }} ] }}'
    code, output = expect_start_failure(server_kind, config=config)
    assert code == 1
    assert f'subject "{subject}" is not a valid subject' in output
