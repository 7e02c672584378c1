"""The control plane's interface to the forwarding engine.

`totals`, `has_interest`, `set_permissions` and `add_listener` block briefly, until the forwarding thread finishes its
current batch. Other commands return immediately. Monitoring queries are in `views`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from services.shared.engine import _native
from services.shared.engine.events import Event, decode_event
from services.shared.engine.handover import EngineListener, Handover, TimeoutOverrides
from services.shared.engine.layers import S2Session, TlsSession, WebsocketParams, WebsocketSession
from services.shared.engine.rules import CompiledPermissions, Imports, Mappings
from services.shared.engine.views import EngineViews, ForwardingViews
from services.shared.wire.close_reasons import CloseReason

_ESCAPES: Final = {ord(char): f"%{ord(char):02X}" for char in " \t\r\n"}
"""Escapes whitespace, because an account name must be a single argument in a control line."""


class EngineControl:
    """Operations shared by the threaded and manual engines."""

    __slots__ = ("_engine",)

    _engine: _native.Engine | _native.ManualEngine

    def events(self, *, at_most: int) -> list[Event]:
        """Remove and return up to `at_most` pending events."""
        return [decode_event(raw) for raw in self._engine.events(at_most)]

    def dropped_events(self) -> int:
        """Return the number of events dropped because the queue was full."""
        return self._engine.dropped_events()

    def pending_events(self) -> int:
        """Return the number of queued events."""
        return self._engine.pending_events()

    def configure(self, limits: dict[str, object]) -> None:
        """Replace the limits that apply to all connections."""
        self._engine.configure(limits)

    def install_account(self, number: int, mappings: Mappings | None = None) -> None:
        """Create an account or replace its mappings."""
        self._engine.install_account(number, mappings)

    def set_trace_destination(self, account: int, destination: tuple[bytes, int] | None) -> None:
        """Set the subject and the percentage for traces of messages with a sampled `traceparent`."""
        self._engine.set_trace_destination(account, destination)

    def set_restricted_accounts(self, accounts: Sequence[int]) -> None:
        """Replace the set of accounts whose stream reads obey subscribe permissions. They must be installed."""
        self._engine.set_restricted_accounts(accounts)

    def set_local_server(self, *, name: str, cluster: str, system_account: int | None) -> None:
        """Describe this node for the identity of JetStream API clients."""
        self._engine.set_local_server(name, cluster, system_account)

    def install_imports(self, changes: Sequence[tuple[int, Imports]]) -> None:
        """Atomically replace the imports of the given accounts."""
        self._engine.install_imports(changes)

    def next_cid(self) -> int:
        """Allocate a client ID."""
        return self._engine.next_cid()

    def readmit(self, handover: Handover) -> None:
        """Accept a CONNECT: apply `handover`, drop the connection's old subscriptions and resume it."""
        self._engine.readmit(handover.as_mapping())

    def close(self, cid: int, reason: CloseReason, text: str | None = None) -> None:
        """Close a connection, sending `text` as an `-ERR` first if given."""
        self._engine.close(cid, reason, text)

    def send_info(self, cids: Sequence[int], info: bytes) -> None:
        """Send an asynchronous INFO to the connections that accept it.

        It is deferred until a connection's first PONG.
        """
        self._engine.send_info(cids, info)

    def set_permissions(self, cid: int, permissions: CompiledPermissions | None) -> list[str]:
        """Replace a connection's permissions and return the removed subscriptions for logging."""
        return self._engine.set_permissions(cid, permissions)

    def set_limits(self, cid: int, *, payload_max: int, subs_max: int) -> None:
        """Replace a connection's limits."""
        self._engine.set_limits(cid, payload_max, subs_max)

    def set_metadata(self, cid: int, metadata: bytes) -> None:
        """Replace a connection's monitoring metadata."""
        self._engine.set_metadata(cid, metadata)

    def set_client_info(self, cid: int, info: tuple[bytes, bytes, bytes] | None) -> None:
        """Replace the client information shared with imported services."""
        self._engine.set_client_info(cid, info)

    def subscribe(self, *, account: int, subject: bytes, tag: int, queue: bytes | None = None) -> None:
        """Add an internal subscription. Messages arrive as `Delivery` events with `tag`."""
        self._engine.subscribe(account, subject, tag, queue)

    def publish(self, messages: Sequence[tuple[int, bytes, bytes, int, bytes]]) -> None:
        """Publish `(account, subject, reply, header_bytes, body)` messages."""
        self._engine.publish(messages)

    def totals(self) -> dict[str, int]:
        """Return engine-wide counters."""
        return self._engine.totals()

    @property
    def views(self) -> EngineViews:
        """Monitoring queries."""
        return EngineViews(self._engine)

    def interest_stamp(self, account: int) -> int:
        """Return a version number of the account's interest as of the last events, or 0 if unknown.

        This does not block. Only the most recently queried account is tracked.
        """
        return self._engine.interest_stamp(account)

    def has_interest(self, account: int, subjects: Sequence[bytes]) -> tuple[int, list[bool]]:
        """Return the current interest stamp and whether each subject has other subscribers in the account.

        If the stamp is 0, the results must not be cached.
        """
        return self._engine.has_interest(account, subjects)


class ForwardingEngine(EngineControl):
    """A router's engine. It owns the forwarding thread and all sockets handed over to it.

    `io_threads` additional threads perform reads and writes for the forwarding thread (ADR-0011).
    """

    __slots__ = ()

    _engine: _native.Engine

    def __init__(self, limits: dict[str, object], *, seed: int, io_threads: int) -> None:
        self._engine = _native.Engine(limits, seed, io_threads)

    @property
    def native(self) -> _native.Engine:
        """The native engine, for use within this package."""
        return self._engine

    @property
    def views(self) -> ForwardingViews:
        """Monitoring queries, including those about server connections."""
        return ForwardingViews(self._engine)

    @property
    def events_fd(self) -> int:
        """A descriptor that is readable while events are pending."""
        return self._engine.events_fd()

    def hold_commands(self, hold: bool) -> None:
        """While `hold` is set, queue commands in order without waking the forwarding thread. Queries still wake it."""
        self._engine.hold_commands(hold)

    def adopt(
        self,
        fd: int,
        handover: Handover,
        *,
        initial_output: bytes = b"",
        received: bytes = b"",
        websocket: WebsocketParams | None = None,
        framing: WebsocketSession | None = None,
        tls: TlsSession | None = None,
        s2: S2Session | None = None,
    ) -> None:
        """Hand a connected socket over. `initial_output` is sent first; `received` was already read from the socket.

        The engine takes the sessions in `framing`, `tls` and `s2` with their buffered data, which leaves those objects
        unusable. Without `framing`, it creates a session from `websocket` if given.
        """
        options = None if websocket is None else websocket.native_options
        self._engine.adopt(fd, handover.as_mapping(), initial_output, received, options, framing, tls, s2)

    def register_account(self, number: int, name: str, *, system: bool, slot: int | None) -> None:
        """Set an account's name on server connections. With `system`, internal subscriptions are propagated too.

        `slot` is the account's route pool slot, or None if it has a dedicated route.
        """
        self._engine.register_account(number, name.translate(_ESCAPES).encode(), system, slot)

    def unsubscribe(self, tag: int) -> None:
        """Remove the internal subscription with this tag, if any."""
        self._engine.unsubscribe(tag)

    def skip_cids(self, count: int) -> None:
        """Skip client IDs, so that the routers of one node use disjoint ranges."""
        self._engine.skip_cids(count)

    def set_gateway_identity(self, *, info: bytes, reply_prefix: bytes) -> None:
        """Set the prefixes of gateway INFO commands and gateway reply subjects."""
        self._engine.set_gateway_identity(info, reply_prefix)

    def switch_interest_mode(self, cid: int, account: bytes, *, complete: bool) -> None:
        """Start or complete a gateway's switch to interest-only mode for an account."""
        self._engine.switch_interest_mode(cid, account, complete)

    def send_to_peer(self, cid: int, line: bytes) -> None:
        """Send a protocol line to another server."""
        self._engine.send_to_peer(cid, line)

    def remove_remote_interest(self, cid: int, account: str) -> None:
        """Remove the interest that a remote server registered in an account over this connection."""
        self._engine.remove_remote_interest(cid, account.encode())

    def set_timeouts(self, cid: int, *, ping_interval_ns: int, overrides: TimeoutOverrides) -> None:
        """Change a connection's ping and write timeout settings."""
        self._engine.set_timeouts(cid, ping_interval_ns, overrides.as_tuple())

    def set_peer_permissions(self, cid: int, permissions: CompiledPermissions | None) -> None:
        """Replace a server connection's permissions and adjust the interest in both directions to match."""
        self._engine.set_peer_permissions(cid, permissions)

    def resend_interest(self, cid: int) -> None:
        """Resend the local interest to a remote server, which may have ignored part of it."""
        self._engine.resend_interest(cid)

    def set_compression(self, cids: Sequence[int], mode: str, thresholds_ns: Sequence[int]) -> None:
        """Change the S2 mode of connections that are already compressed."""
        self._engine.set_compression(cids, mode, thresholds_ns)

    def resume_peer(self, cid: int) -> None:
        """Resume a server connection after handling its INFO (a `PeerInfoReceived` event)."""
        self._engine.resume_peer(cid)

    def add_listener(self, fd: int, listener: EngineListener) -> None:
        """Pass ownership of a listening socket to the engine, which then accepts from it.

        If epoll rejects the socket, close it and raise OSError.
        """
        self._engine.add_listener(
            fd, listener.number, listener.initial_handover.as_mapping(), listener.info, listener.nonce
        )

    def update_listener(self, listener: EngineListener) -> None:
        """Replace the configuration of the listener with the same ID."""
        self._engine.update_listener(
            listener.number, listener.initial_handover.as_mapping(), listener.info, listener.nonce
        )

    def close_listeners(self) -> None:
        """Close all listening sockets."""
        self._engine.close_listeners()

    def stop(self) -> None:
        """Stop the forwarding thread and close all sockets."""
        self._engine.stop()
