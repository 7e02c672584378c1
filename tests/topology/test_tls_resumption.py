"""A resumed TLS session passes the same checks as a new one, on every kind of listener."""

from __future__ import annotations

import signal
import ssl
from contextlib import suppress

import trio

from tests.cluster.auth.test_account_server import config as account_server_config
from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.leafnode_peer import leaf_port
from tests.kit.mqtt import mqtt_config, mqtt_port
from tests.kit.pki import CA, LOOPBACK, issue
from tests.kit.servers import ServerKind, running_server
from tests.kit.tls_peer import TlsPeer
from tests.kit.wall_clocks import WallClock

LONG = (-2, 100)
ROOT = issue("root", CA, days=LONG)
WAYS = {
    "1.3": (ssl.TLSVersion.TLSv1_3, 0),
    "1.2 ticket": (ssl.TLSVersion.TLSv1_2, 0),
    "1.2 session ID": (ssl.TLSVersion.TLSv1_2, ssl.OP_NO_TICKET),
}


class Client:
    """Always offers the session of its last successful handshake."""

    def __init__(self, port, way, issued, directory):
        self.port, self.way = port, way
        self.context = issued.context(directory)
        self.context.maximum_version, options = WAYS[way]
        self.context.options |= options
        self._session = None

    async def connect(self, *, expects_ticket=True):
        with trio.fail_after(20):
            async with await trio.open_tcp_stream("127.0.0.1", self.port) as stream:
                peer = TlsPeer(stream, self.context, session=self._session)
                try:
                    await peer.handshake()
                    if expects_ticket and self.way == "1.3":
                        await peer.wait_for_ticket()
                    peer.discard_input()  # OpenSSL cannot close a session that has unread data.
                    await peer.close_notify()
                    with suppress(ssl.SSLEOFError, trio.BrokenResourceError):
                        await stream.send_eof()
                        while await peer.receive():
                            pass
                except ssl.SSLError as error:
                    return error.reason.rpartition("_ALERT_")[2]
        self._session = peer.tls.session
        return "resumed" if peer.tls.session_reused else "full"


async def assert_outcome(clients, expected):
    outcomes = {(client.port, client.way, at): await client.connect() for at, client in enumerate(clients)}
    assert outcomes == dict.fromkeys(outcomes, expected)


def every_listener(own, directory):
    tls, first = (own.tls_block(directory, f"verify: true, {more}") for more in ("", "handshake_first: true"))
    return f"""{first}\n{mqtt_config(tls)}{cluster_config(more=tls)}{gateway_config(name="C", more=tls)}
        websocket {{ listen: "127.0.0.1:-1", {tls} }}
        leafnodes {{ listen: "127.0.0.1:-1", {first} }}
        accounts {{ SYS {{}} }}, system_account: SYS"""


async def test_session_ends_with_any_certificate_of_its_chain_and_with_its_ca(tmp_path):
    clock, own = WallClock(tmp_path / "node"), issue("server", LOOPBACK, issuer=ROOT, days=LONG)
    short_leaf = issue("client", issuer=ROOT)
    short_intermediate = issue("client", issuer=issue("middle", CA, issuer=ROOT), days=LONG)
    config = every_listener(own, tmp_path)
    async with running_server(ServerKind.NATSFLEET, config=config, more_environment=clock.environment()) as server:
        ports = [server.client_port, server.websocket_port, mqtt_port(server), server.port("cluster")]
        ports += [leaf_port(server), await gateway_port(server)]
        clients = [
            Client(port, way, issued, tmp_path)
            for port in ports
            for way in WAYS
            for issued in (short_leaf, short_intermediate)
        ]
        await assert_outcome(clients, "full")
        await assert_outcome(clients, "resumed")

        clock.set_offset(3 * 86_400)
        await assert_outcome(clients, "CERTIFICATE_EXPIRED")
        renewed = issue("client", issuer=ROOT, days=LONG).write(tmp_path)
        for client in clients:
            client.context.load_cert_chain(renewed)
        await assert_outcome(clients, "full")
        await assert_outcome(clients, "resumed")

        other = issue("server", LOOPBACK, issuer=issue("other root", CA, days=LONG), days=LONG)
        server.write_config(every_listener(other, tmp_path))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        await assert_outcome(clients, "UNKNOWN_CA")


async def test_account_server_verifies_the_certificate_of_every_connection(tmp_path):
    tls = issue("server", LOOPBACK, issuer=ROOT).tls_block(tmp_path, "verify: true").replace("timeout: 10", "")
    async with running_server(ServerKind.NATSFLEET, config=account_server_config(tls)) as server:
        for way in WAYS:
            client = Client(server.port("account_server"), way, issue("client", issuer=ROOT), tmp_path)
            assert [await client.connect(expects_ticket=False) for _ in range(3)] == ["full"] * 3, way
