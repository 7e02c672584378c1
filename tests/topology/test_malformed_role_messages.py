"""A malformed message on a subject that the roles use among themselves is rejected or ignored."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator

import pytest
import trio

from natsfleet.shared.role_link.handshake import log_in
from natsfleet.shared.wire import internal_subjects
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.ports import free_ports
from tests.kit.raw_client import RawClient
from tests.topology.layouts import Operator

TOKEN = "a-token-of-sufficient-length"
WITHIN_S = 20.0


@pytest.fixture
async def link(fleet: Deployment) -> AsyncIterator[RawClient]:
    """A role link to a router whose resolver is started separately."""
    [port] = free_ports(1)
    role_link = f'fleet {{ role_link {{ address: "127.0.0.1:{port}", token: "{TOKEN}" }} }}\n'
    fleet.start_roles(("router", "resolver"), Operator(fleet.folder).config("n1") + role_link)
    await eventually(lambda: "Listening for role links" in fleet["router"].log_text(), within_s=WITHIN_S)
    sock = socket.create_connection(("127.0.0.1", port))
    log_in(sock, role="monitor", token=TOKEN)
    async with trio.SocketStream(trio.socket.from_stdlib_socket(sock)) as stream:
        client = RawClient(stream)
        await client.subscribe("reply")
        yield client


async def send(link: RawClient, subject: str, payload: bytes) -> None:
    await link.send(b"PUB %b reply %d\r\n%b\r\n" % (subject.encode(), len(payload), payload))


async def wait_for_subscription(link: RawClient, subject: str) -> None:
    async def is_listed() -> bool:
        await send(link, "$SYS.REQ.SERVER.PING.SUBSZ", b'{"subscriptions":true}')
        return subject.encode() in (await link.expect_message(WITHIN_S)).payload

    await eventually(is_listed, within_s=WITHIN_S)


async def test_malformed_account_update_is_rejected(link: RawClient) -> None:
    await send(link, internal_subjects.account_updates("router"), b"[]")
    assert (await link.expect_message(WITHIN_S)).payload.startswith(b"malformed account update: ")


async def test_resolver_survives_a_malformed_request_to_synchronize(link: RawClient, fleet: Deployment) -> None:
    await wait_for_subscription(link, internal_subjects.ACCOUNTS_SYNC)
    pid = fleet.servers["resolver"].role_pid("nf-resolver")
    await link.subscribe(internal_subjects.ACCOUNT_LOOKUP_DONE, sid="2")
    await send(link, internal_subjects.ACCOUNTS_SYNC, b"{}")
    await send(link, internal_subjects.ACCOUNT_LOOKUP, b"nobody")
    assert (await link.expect_message(WITHIN_S)).payload == b"nobody"
    assert fleet.servers["resolver"].role_pid("nf-resolver") == pid


async def test_name_that_is_no_account_key_is_not_looked_up(link: RawClient, fleet: Deployment) -> None:
    await wait_for_subscription(link, internal_subjects.ACCOUNTS_SYNC)
    await send(link, internal_subjects.ACCOUNTS_SYNC, b'["a b c"]')
    await eventually(lambda: 'not an account key: "a b c"' in fleet.servers["resolver"].log_text(), within_s=WITHIN_S)
    assert "Role link to resolver - Closed" not in fleet["router"].log_text()
