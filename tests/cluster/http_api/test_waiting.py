"""How long the role waits for a slow client."""

import asyncio
import socket

import pytest
import uvicorn
from uvicorn.server import ServerState

from natsfleet.http_api.web import connection
from tests.kit.eventually import pace

CHECK_S = 0.05
PATIENCE_S = CHECK_S * connection.QUIET_CHECKS_MAX
BODY_BYTES = 16 << 20


async def send_large_body(scope, _receive, _send):
    link = scope["state"][connection.CONNECTION_STATE]
    link.start_response(200, b"", BODY_BYTES)
    await link.write_piece(bytes(BODY_BYTES))
    await link.write_piece(b"")
    link.finish_response()


async def download(pauses_s):
    """Read a little after each pause, and then the rest. Return whether the whole body has arrived."""
    loop = asyncio.get_running_loop()
    config = uvicorn.Config(send_large_body, interface="asgi3", ws="none", log_config=None, proxy_headers=False)
    server = await loop.create_server(lambda: connection.ApiConnection(config, ServerState(), {}), "127.0.0.1", 0)
    config.load()
    size = 0
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
        client.setblocking(False)
        await loop.sock_connect(client, server.sockets[0].getsockname())
        await loop.sock_sendall(client, b"GET / HTTP/1.0\r\n\r\n")
        for pause_s in pauses_s:
            await pace(pause_s, why="the client is slow")
            size += len(await loop.sock_recv(client, 16 << 10))
        while data := await loop.sock_recv(client, 1 << 20):
            size += len(data)
    server.close()
    return size > BODY_BYTES


@pytest.mark.parametrize(
    ("pauses_s", "is_served"),
    [([PATIENCE_S / 3], True), ([CHECK_S] * 2 * connection.QUIET_CHECKS_MAX, True), ([PATIENCE_S * 3], False)],
    ids=["pauses", "trickles", "stops"],
)
def test_only_a_client_that_reads_nothing_is_cut_off(monkeypatch, pauses_s, is_served):
    monkeypatch.setattr(connection, "CHECK_S", CHECK_S)
    assert asyncio.run(download(pauses_s)) == is_served
