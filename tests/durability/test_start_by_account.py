"""A single node serves an account as soon as that account's streams are open, and lets no message miss a stream."""

import fcntl
import os
import signal
from contextlib import aclosing, contextmanager

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.ports import free_ports
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server, ServerKind, running_server

MESSAGES = 10
"""They fill several blocks. Another thread opens such a stream, and reads an index for that."""
CONFIG = """
ping_interval: "100ms"
ping_max: 100
jetstream {{ store_dir: "{store}" }}
accounts {{
  large {{ jetstream: enabled, users: [{{ user: large, password: large }}]
           imports: [{{ stream: {{ account: sender, subject: "LARGE.sent" }} }}] }}
  small {{ jetstream: enabled, users: [{{ user: small, password: small }}] }}
  sender {{ users: [{{ user: sender, password: sender }}], exports: [{{ stream: "LARGE.sent" }}] }}
}}
"""


@contextmanager
def blocking_opens(paths):
    """A lease makes other processes wait in `open`. The kernel announces them with a signal that is ignored by default."""
    descriptors = [os.open(path, os.O_RDWR) for path in paths]
    try:
        for descriptor in descriptors:
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


async def log_in(server, port, user):
    """Send a CONNECT, and do not wait for its outcome."""
    client = RawClient(await open_connection(server, port=port))
    await client.read_initial_info()
    await client.send_connect(verbose=False, headers=True, no_responders=True, **{"user": user, "pass": user})
    return client


async def test_small_account_is_served_while_the_clients_of_a_large_one_wait(tmp_path):
    config, [port] = CONFIG.format(store=tmp_path), free_ports(1)
    async with (
        running_server(ServerKind.NATSFLEET, config=config) as server,
        jetstream_client(server, "large") as large,
        jetstream_client(server, "small") as small,
    ):
        await large.create_stream("LARGE", max_bytes=8_000_000)
        await small.create_stream("SMALL")
        for _ in range(MESSAGES):
            await large.publish("LARGE.old", bytes(500_000))

    server = None
    try:
        with blocking_opens(tmp_path.glob("jetstream/streams/1/*.idx")):
            server = Server(ServerKind.NATSFLEET, config=config, listen=f"127.0.0.1:{port}")
            await eventually(lambda: "Starting nats-server" in server.log_text())
            large, sender = await log_in(server, port, "large"), await log_in(server, port, "sender")
            await large.send(b"PUB LARGE.own 0\r\n\r\n")
            await sender.send(b"PUB LARGE.sent 0\r\n\r\n")
            async with aclosing(await log_in(server, port, "small")) as client:
                assert (await (await JetStreamClient(client).open()).publish("SMALL.new"))["seq"] == 1
            server.signal(signal.SIGHUP)
            await eventually(lambda: "The reload waits" in server.log_text())
            assert await large.receive_raw(within_s=0.3) == b"", "a waiting client gets no PING"
            assert not server.is_ready and "Reloaded server" not in server.log_text()
        async with aclosing(large), aclosing(sender):
            await sender.ping_pong()
            await (await JetStreamClient(large).open()).wait_for_messages("LARGE", MESSAGES + 2)
        await eventually(lambda: "Reloaded server" in server.log_text())
    finally:
        if server is not None:
            await trio.to_thread.run_sync(server.stop)
