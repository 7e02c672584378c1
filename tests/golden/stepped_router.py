"""The real configuration and CONNECT handling on an engine in this process, step by step."""

from __future__ import annotations

import json
import socket

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.logins import Logins
from natsfleet.router.auth.user_counts import UserCounts
from natsfleet.router.config.compiler import compile_router_config
from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.engine.events import ClientInfoReceived, ConnectionClosed, ConnectReceived, Event
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.kit.protocol_splitter import ProtocolSplitter
from tests.kit.stepped_engine import CHUNK_BYTES, SteppedEngine

IDENTITY = Identity(server_id="N" * 56, server_name="manual", xkey="X" * 56)
PORT = 4222


def is_json(text: bytes) -> bool:
    """Return whether `text` is valid JSON, as an INFO from a client must be."""
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


class SteppedRouter:
    """Accepts connections, moves bytes and runs the control plane synchronously."""

    def __init__(self, config: str, *, chunk_bytes: int = 1 << 20) -> None:
        flags = FlagOverrides(config_file="server.conf")
        options = load_options(flags=flags, environ={}, read_file=lambda _: config.encode()).options
        compiled = compile_router_config(
            options, identity=IDENTITY, ports={"nats": PORT}, synthetic_secret="S" * 56, git_commit=""
        )
        self.log_lines: list[str] = []
        log = Logger(lambda level, text, about: self.log_lines.append(f"[{level}] {text}"), debug=False, trace=False)
        self.engine = SteppedEngine(options)
        numbers, counts = AccountNumbers(), ConnectionCounts()
        for name in compiled.directory.accounts:
            self.engine.install_account(numbers.number(name), compiled.mappings.get(name))
        imports = ImportInstaller(self.engine, numbers, server_name=compiled.server_name, log=log, wall_s=lambda: 0)
        imports.install(before={}, after=compiled.imports)
        permissions = PermissionCache()
        self.connect_handler = ConnectHandler(
            engine=self.engine,
            logins=Logins(self.engine, log, wall_ns=lambda: 0, user_counts=UserCounts(0)),
            config=compiled,
            numbers=numbers,
            permission_cache=permissions,
            counts=counts,
            log=log,
        )
        self.chunk_bytes = min(chunk_bytes, CHUNK_BYTES)
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        self._address = listener.getsockname()
        self.engine.add_listener(listener.detach(), self.connect_handler.engine_listener(ListenerKind.CLIENT))

    def connect(self) -> SteppedClient:
        """Open a plaintext client connection and queue its INFO."""
        return SteppedClient(self, self.engine.dial(self._address))

    def feed(self, cid: int, data: bytes) -> None:
        """Feed client input in chunks, processing engine events after each chunk."""
        for start in range(0, len(data), self.chunk_bytes):
            self.engine.feed(cid, data[start : start + self.chunk_bytes])
            self.process_events()

    def process_events(self) -> None:
        """Handle all pending engine events."""
        while events := self.engine.events(at_most=100):
            for event in events:
                self._handle_event(event)
            self.engine.settle()

    def _handle_event(self, event: Event) -> None:
        match event:
            case ConnectReceived(cid, arguments, accept_info):
                self.connect_handler.handle_connect(cid, arguments, accept_info)
            case ConnectionClosed(cid):
                self.connect_handler.remove(cid)
            case ClientInfoReceived(cid, text) if not is_json(text):
                self.engine.close(cid, CloseReason.PROTOCOL_VIOLATION)


class SteppedClient:
    """The client end of a connection to a `SteppedRouter`."""

    def __init__(self, router: SteppedRouter, cid: int) -> None:
        self._router = router
        self._cid = cid
        self._items = ProtocolSplitter()
        self.closed = False

    def send(self, data: bytes) -> None:
        """Send bytes. They are fully processed when this returns."""
        self._router.feed(self._cid, data)

    def next_item(self) -> bytes | None:
        """Return the next control line or message, b"" at EOF, or None if nothing is available."""
        while not self.closed and (output := self._router.engine.take_output(self._cid)) != b"":
            self._items.feed(output or b"")
            self.closed = output is None
        item = self._items.take()
        return item if item is not None else b"" if self.closed else None
