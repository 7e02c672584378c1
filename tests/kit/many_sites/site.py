"""A simulated site's leafnode connection, which logs in, moves and reconnects as that of a real site does."""

from __future__ import annotations

import base64
import itertools
import json
import math
import os
import random
import re
import ssl
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NamedTuple

import trio

from natsfleet.shared.identity import nkeys
from natsfleet.shared.wire.edge import MIRROR_API, SITE_USER, format_upward_prefix
from tests.kit.eventually import every, pace
from tests.kit.leafnode_peer import VERSION
from tests.kit.many_sites.frames import Frame, FrameReader
from tests.kit.many_sites.mirror import Mirror
from tests.kit.many_sites.origin import Origin

SHARED_USER: Final = "shared"
PING_INTERVAL_S: Final = 10
PINGS_MAX: Final = 3
HANDSHAKE_S: Final = 6
HANDSHAKES_MAX: Final = 32
"""One process does the TLS handshakes of all sites. With more at once, it misses their timeouts itself on a busy machine."""
RECONNECT_S: Final = 1
LEAVE_S: Final = 0.3
"""How long a site stays at a node that has announced lame duck mode."""
TICK_S: Final = 0.1
WELL: Final = {"version": "simulated", "disk_total_bytes": 64 << 30, "disk_free_bytes": 40 << 30}
_CONSUMER_VERBS: Final = [
    "CREATE",
    "DELETE",
    "DURABLE",
    "INFO",
    "LEADER",
    "LIST",
    "NAMES",
    "PAUSE",
    "PEER",
    "RESET",
    "UNPIN",
]
_API_INTEREST: Final = (
    *["*", "INFO", "$KV.>", "$OBJ.>", "ACCOUNT.>", "CONSUMER.>", "DIRECT.>", "META.>", "SERVER.>", "STREAM.>"],
    *(f"CONSUMER.{verb}.>" for verb in _CONSUMER_VERBS),
    "DIRECT.GET.KV_settings",
    "DIRECT.GET.KV_settings.>",
)
"""What a real site subscribes to in its JetStream API, so that a simulated one costs the hub as much."""
_LINK_ERRORS: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError)


class Login(NamedTuple):
    """Without a `secret` from a join token, the site logs in as the leafnode user of a hub that runs nats-server."""

    name: str
    secret: str = ""
    seed: str = ""


def generate_seed() -> str:
    return nkeys.generate(nkeys.KeyKind.USER, entropy=os.urandom(nkeys.RAW_BYTES))


class SimulatedSite:
    """Dials the local `ports` in a random order. `connections_ns` has the Unix time of each login."""

    def __init__(self, login: Login, ports: Sequence[int], tls: ssl.SSLContext, handshakes: trio.Semaphore) -> None:
        self._handshakes = handshakes
        self.login: Final = login
        self.name: Final = login.name
        self.origin: Final = Origin(self.name, self._send, lambda subject: subject in self._interest)
        self.mirror: Final = Mirror(self.name, MIRROR_API if login.secret else "$JS.hub.API", self._send)
        self.is_connected = False
        self.connections_ns: list[int] = []
        self.failed_logins = 0
        self.errors: list[str] = []
        self._ports = itertools.cycle(random.sample(ports, len(ports)))
        self._tls = tls
        self._server_id = "N" + base64.b32encode(os.urandom(35)).decode()[:55]
        self._own_interest = re.compile(rb"LS([+-]) (%b\.\S+)" % re.escape(format_upward_prefix(self.name)).encode())
        self._interest: set[str] = set()
        """The hub's subscriptions to the deliver subjects of this site."""
        self._status: object = WELL
        self._output = bytearray()
        self._has_output = trio.Event()
        self._link_up = trio.Event()
        self._link_up.set()
        self._connection = trio.CancelScope()
        self._abandoned: list[trio.SocketStream] = []
        """The hub does not see a connection end while the link is cut."""
        self._ping_due_s, self._pings_out, self._is_moving = math.inf, 0, False

    def cut(self) -> None:
        """Let nothing pass in either direction, and close nothing."""
        self._link_up = trio.Event()

    def restore(self) -> None:
        self._link_up.set()
        self._close_abandoned()

    def report(self, status: object) -> None:
        """Tell the hub this state, now and after each login."""
        self._status = status
        if self.login.secret:
            self._send(f"INFO {json.dumps({'site_status': status})}\r\n".encode())

    def tick(self, now_s: float) -> None:
        self.origin.tick(now_s)
        if not self.is_connected:
            return
        self.mirror.tick(now_s)
        if now_s >= self._ping_due_s:
            self._ping_due_s, self._pings_out = now_s + PING_INTERVAL_S, self._pings_out + 1
            self._send(b"PING\r\n")
            if self._pings_out > PINGS_MAX:
                self._connection.cancel()

    async def run(self) -> None:
        """Stay connected until cancelled."""
        for port in self._ports:
            await self._wait_for_link()
            logins = len(self.connections_ns)
            with trio.CancelScope() as self._connection, suppress(*_LINK_ERRORS):
                await self._connect(port)
            has_logged_in = len(self.connections_ns) > logins
            self.failed_logins += not has_logged_in
            pause_s = RECONNECT_S * (1 if has_logged_in else random.uniform(1, 2))
            await pace(0.05 if self._is_moving else pause_s, why="a real site's pause before it dials again")
            self._is_moving = False

    async def _wait_for_link(self) -> None:
        if not self._link_up.is_set():
            await self._link_up.wait()

    async def _connect(self, port: int) -> None:
        sockets: list[trio.SocketStream] = []
        try:
            async with self._handshakes:
                self._connection.deadline = trio.current_time() + HANDSHAKE_S
                sockets.append(plain := await trio.open_tcp_stream("127.0.0.1", port))
                stream = await self._send_connect(plain)
            self._output.clear()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write, stream)
                await self._read(stream)
                nursery.cancel_scope.cancel()
        finally:
            self.is_connected, self._interest = False, set()
            self._abandoned += sockets
            if self._link_up.is_set():
                self._close_abandoned()

    async def _send_connect(self, plain: trio.SocketStream) -> trio.abc.Stream:
        line = b""
        while not line.endswith(b"\r\n"):
            if not (data := await plain.receive_some()):
                raise ConnectionError("the hub has closed the connection")
            line += data
        stream = trio.SSLStream(plain, self._tls, server_hostname="127.0.0.1", https_compatible=True)
        await stream.send_all(f"CONNECT {json.dumps(self._build_connect(json.loads(line[5:])))}\r\n".encode())
        return stream

    def _close_abandoned(self) -> None:
        while self._abandoned:
            self._abandoned.pop().socket.close()

    def _build_connect(self, info: dict[str, Any]) -> dict[str, Any]:
        login, names = self.login, dict.fromkeys(("name", "domain", "cluster"), self.name)
        connect = {"server_id": self._server_id, "version": VERSION, "headers": True, "jetstream": True, **names}
        if not login.secret:
            return connect | {"user": SHARED_USER, "pass": SHARED_USER}
        signature = base64.urlsafe_b64encode(nkeys.sign(login.seed, info["nonce"].encode())).decode().rstrip("=")
        key = {"nkey": nkeys.public_key(login.seed), "sig": signature}
        return connect | key | {"user": SITE_USER, "pass": login.secret, "sends_status": True}

    def _send(self, data: bytes) -> None:
        if self.is_connected:
            self._output += data
            self._has_output.set()

    async def _write(self, stream: trio.abc.Stream) -> None:
        with suppress(*_LINK_ERRORS):
            while True:
                await self._has_output.wait()
                await self._wait_for_link()
                data, self._output, self._has_output = self._output, bytearray(), trio.Event()
                await stream.send_all(data)

    async def _read(self, stream: trio.abc.Stream) -> None:
        reader = FrameReader(is_client=False)
        with suppress(*_LINK_ERRORS):
            async for data in stream:
                await self._wait_for_link()
                for item in reader.feed(data):
                    if isinstance(item, Frame):
                        self._on_message(item)
                    else:
                        self._on_line(item)

    def _on_message(self, message: Frame) -> None:
        if message.subject.startswith(f"$JS.{self.name}.API."):
            self.origin.on_request(message)
        elif message.subject.startswith(f"$JS.FC.{self.name}."):
            self.origin.on_flow_control(message.subject)
        else:
            self.mirror.on_message(message)

    def _on_line(self, line: bytes) -> None:
        if line.startswith(b"LS"):
            if f".{self.name}.".encode() in line:
                for sign, subject in self._own_interest.findall(line):
                    (self._interest.add if sign == b"+" else self._interest.discard)(subject.decode())
                self.origin.deliver()
        elif line == b"PING":
            self._output += b"PONG\r\n"
            self._has_output.set()
        elif line == b"PONG":
            self._pings_out = 0
        elif line.startswith(b"-ERR"):
            self.errors.append(line.decode())
        elif line.startswith(b"INFO "):
            info = json.loads(line[5:])
            if info.get("connect_info") and not self.is_connected:
                self._on_logged_in()
            if info.get("ldm"):
                self._is_moving, self._connection.deadline = True, trio.current_time() + LEAVE_S

    def _on_logged_in(self) -> None:
        self.is_connected, self._connection.deadline = True, math.inf
        self._ping_due_s, self._pings_out = time.monotonic() + PING_INTERVAL_S, 0
        self.connections_ns.append(time.time_ns())
        subjects = [f"$JS.{self.name}.API.{each}" for each in _API_INTEREST]
        subjects += [f"$JS.FC.{self.name}.*.*.*.*", f"{self.mirror.inbox}.*"]
        self._send("".join(f"LS+ {subject}\r\n" for subject in subjects).encode())
        self.report(self._status)
        self.mirror.on_connected()


class SimulatedSites:
    """Runs sites in a nursery, with one timer for all."""

    def __init__(self, nursery: trio.Nursery, ports: Sequence[int], tls: ssl.SSLContext) -> None:
        self.sites: list[SimulatedSite] = []
        self._nursery = nursery
        self._ports = ports
        self._tls = tls
        self._handshakes = trio.Semaphore(HANDSHAKES_MAX)
        nursery.start_soon(self._tick)

    def start(self, login: Login) -> SimulatedSite:
        self.sites.append(site := SimulatedSite(login, self._ports, self._tls, self._handshakes))
        self._nursery.start_soon(site.run)
        return site

    async def _tick(self) -> None:
        async for _ in every(TICK_S):
            now_s = time.monotonic()
            for site in self.sites:
                site.tick(now_s)


@asynccontextmanager
async def simulated_sites(ports: Sequence[int], tls: ssl.SSLContext) -> AsyncIterator[SimulatedSites]:
    async with trio.open_nursery() as nursery:
        yield SimulatedSites(nursery, ports, tls)
        nursery.cancel_scope.cancel()
