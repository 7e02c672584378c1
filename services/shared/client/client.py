"""A NATS client for the operator tools: requests and inboxes, on raw bytes and with a deadline on every wait.

It runs on trio and on asyncio.
"""

from __future__ import annotations

import ipaddress
import itertools
import secrets
import ssl
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import cache, partial
from typing import Final, NamedTuple, TypeAlias

import anyio
from msgspec.structs import replace

from natsfleet.shared.client.connection import Connection, Output
from natsfleet.shared.client.credentials import Login, load_login, load_tls, renew_token, wants_tls
from natsfleet.shared.client.errors import CommandError, raise_first_error
from natsfleet.shared.client.handshake import (
    Dial,
    Handshake,
    HandshakeError,
    Link,
    ServerInfo,
    TlsPolicy,
    describe_refusal,
)
from natsfleet.shared.client.local import open_local_link
from natsfleet.shared.client.settings import Address, ConnectionSettings, parse_urls
from natsfleet.shared.net import requester
from natsfleet.shared.wire.client_protocol import ControlLine, Delivered, Message, encode_publish
from natsfleet.shared.wire.lines import is_argument
from natsfleet.shared.wire.quote import find_quoted
from natsfleet.shared.wire.untrusted_json import decode_json

CONNECT_S: Final = 12.0
"""The time to reach any one of the servers, unless the timeout for responses is longer."""
SERVER_S_MIN: Final = 3.0
_REPLIES_SID: Final = b"0"

StartTask: TypeAlias = Callable[[Callable[[], Coroutine[None, None, None]]], object]
"""Runs a function in the background, like `start_soon` of a task group."""


class RequestError(CommandError):
    """A request got no response. If it `is_transient`, a later attempt may succeed."""

    def __init__(self, text: str, *, is_transient: bool = True, may_have_arrived: bool = True) -> None:
        super().__init__(text)
        self.is_transient = is_transient
        self.may_have_arrived = may_have_arrived


class Inbox(requester.Inbox[Message]):
    """Collects the messages for one subject. A lost connection or a refusal raises RequestError."""

    def __init__(self, subject: str, *, timeout_s: float) -> None:
        super().__init__(anyio.Event, subject=subject)
        self._timeout_s = timeout_s

    async def next(self) -> Message:
        """Return the next message. Raise RequestError after the timeout, or if the connection was lost."""
        return await _wait_for(super().next, timeout_s=self._timeout_s)


async def _wait_for(receive: Callable[[], Awaitable[Message]], *, timeout_s: float) -> Message:
    with anyio.move_on_after(timeout_s):
        return await receive()
    raise RequestError(f"no response within {timeout_s:g} s")


class Access(NamedTuple):
    """How a client logs in."""

    login: Login
    tls: TlsPolicy
    dial: Dial | None = None


class Client:
    """A lost connection fails what is waiting on it. The next request connects again, to any server of the cluster.

    `start_task` gets one task for each connection, which ends with it. With `access`, the client takes no credentials or
    certificates from the settings, and connects only once.
    """

    def __init__(self, settings: ConnectionSettings, access: Access | None = None, *, start_task: StartTask) -> None:
        self._start_task = start_task
        self.settings = settings
        self.servers = parse_urls(settings.url)
        """The configured servers. As text they have no credentials."""
        self.info = ServerInfo()
        """Its `max_payload` is the login's, which the account or the user may have lowered."""
        self.server_max_payload = self.info.max_payload
        self._timeout_s = settings.timeout_s
        self._is_roaming = access is None
        self._login, self._tls, self._dial = access or Access(
            load_login(settings, self.servers.login),
            TlsPolicy(
                _prepare_tls(settings),
                is_required=wants_tls(settings) or any(each.scheme == "tls" for each in self.servers.addresses),
                comes_first=settings.tls_first,
                has_certificate=bool(settings.cert),
            ),
        )
        self._addresses = list(self.servers.addresses)
        self._prefix = settings.inbox_prefix or "_INBOX"
        replies = f"{self._prefix}.{secrets.token_hex(11)}."
        self._requester = requester.Requester[Message](self.publish, prefix=replies, new_event=anyio.Event)
        self._sids = itertools.count(1)
        self._subscriptions: dict[bytes, Inbox] = {}
        self._flushes: deque[Inbox] = deque()
        """One for each PING that awaits its PONG."""
        self._connection: Output | None = None
        self._refusal = ""
        """The server's last error on this connection."""
        self._connecting = anyio.Lock()
        self._failed_at_s, self._failure = 0.0, ""
        self._received = 0

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    async def connect(self) -> Output:
        """Return the connection, opening it if necessary. Raise RequestError with each server's cause."""
        if self._connection is not None:
            return self._connection  # without a pause, so that requests leave in the order of the calls
        return await self._connect()

    async def _connect(self) -> Output:
        asked_s = anyio.current_time()
        async with self._connecting:
            if self._connection is None and self.info.server_id and not self._is_roaming:
                raise RequestError("the connection was lost", is_transient=False, may_have_arrived=False)
            if (
                self._connection is None and self._failed_at_s <= asked_s
            ):  # requests that wait together share one attempt
                self._failure = await self._try_servers()
                self._failed_at_s = anyio.current_time()
            if self._connection is None:
                raise RequestError(f"cannot connect to {self._failure}", may_have_arrived=False)
            return self._connection

    async def _try_servers(self) -> str:
        causes = list[str]()
        if self.settings.local_node:
            try:
                self._adopt(await open_local_link(self.settings.local_node, self._tls, timeout_s=CONNECT_S))
            except HandshakeError as error:
                return f"the local node: {error}"
            return ""
        if self.info.server_id and not self.servers.login:
            self._login = renew_token(self._login, self.settings)
        deadline_s = anyio.current_time() + max(CONNECT_S, self._timeout_s)
        for remaining in range(len(self._addresses), 0, -1):
            if (left_s := deadline_s - anyio.current_time()) <= 0:
                break
            address = self._addresses[0]
            try:
                handshake = Handshake(address, self._login, self._tls, self._dial)
                link = await handshake.run(timeout_s=min(left_s, max(left_s / remaining, SERVER_S_MIN)))
            except HandshakeError as error:
                causes.append(f"{'the server' if self._dial else address}: {error}")
                self._addresses.append(self._addresses.pop(0))
                continue
            self._adopt(link)
            return ""
        return "; or to ".join(causes)

    def _adopt(self, link: Link) -> None:
        # The server names the login's limit only after the handshake, so the one from the last connection holds until then.
        was_lowered = self.info.max_payload < self.server_max_payload
        max_payload = min(link.info.max_payload, self.info.max_payload) if was_lowered else link.info.max_payload
        self._tls, self.info = link.tls, replace(link.info, max_payload=max_payload)
        self.server_max_payload = link.info.max_payload
        self._discover(link.info)
        self._refusal = ""
        self._open(link)

    def _open(self, link: Link) -> None:
        connection = Connection(link.stream, on_item=self._on_item, on_lost=self._on_lost)
        self._connection = connection
        connection.write(b"SUB %b %b\r\n" % (self._requester.wildcard.encode(), _REPLIES_SID))
        self._start_task(connection.run)

    def close(self, error: RequestError | None = None) -> None:
        """Drop the connection, and fail everything that waits on it."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        for inbox in (*self._list_inboxes(), *self._flushes):
            inbox.fail(error or RequestError("the connection was closed"))
        self._flushes.clear()

    def _list_inboxes(self) -> list[requester.Inbox[Message]]:
        return [*self._requester.inboxes, *self._subscriptions.values()]

    async def request(
        self, subject: str, payload: bytes = b"", *, headers: bytes = b"", timeout_s: float = 0
    ) -> Message:
        """Send a request and return its response, or raise RequestError. `timeout_s` can only lengthen the wait."""
        await self.connect()
        received = self._received
        try:
            with self._requester.send(subject, payload, headers=headers) as inbox:
                response = await _wait_for(inbox.next, timeout_s=max(timeout_s, self._timeout_s))
        except RequestError as error:
            if error.is_transient and self._received == received and self._is_roaming:
                self.close(error)  # a server that has vanished never closes the connection
            raise
        if response.status.startswith("503") and not response.payload:
            raise RequestError("no responders", may_have_arrived=False)
        return response

    def publish(self, subject: str, payload: bytes = b"", *, reply: str = "", headers: bytes = b"") -> None:
        """Queue a message on the open connection, or raise RequestError."""
        if self._connection is None:
            raise RequestError("the connection was lost", may_have_arrived=False)
        if not subject or not is_argument(subject):
            raise RequestError(f"{subject!r} is not a valid subject", is_transient=False)
        if (size := len(headers) + len(payload)) > self.info.max_payload:
            raise RequestError(f"{size} bytes exceed the max_payload of {self.info.max_payload}", is_transient=False)
        self._connection.write(encode_publish(subject, payload, reply=reply, headers=headers))

    async def flush(self, *, published: str = "") -> None:
        """Return once the server has taken all that was sent. Raise RequestError if it refuses the `published` subject."""
        connection = await self.connect()
        self._flushes.append(inbox := Inbox(published, timeout_s=self._timeout_s))
        connection.write(b"PING\r\n")
        await inbox.next()

    @contextmanager
    def inbox(self, *, timeout_s: float, subject: str = "") -> Iterator[Inbox]:
        """Subscribe to a new subject or the given one, on the open connection. A reconnect does not renew that."""
        if (connection := self._connection) is None:
            raise RequestError("the connection was lost")
        sid, subject = b"%d" % next(self._sids), subject or f"{self._prefix}.{secrets.token_hex(11)}"
        self._subscriptions[sid] = inbox = Inbox(subject, timeout_s=max(timeout_s, self._timeout_s))
        connection.write(b"SUB %b %b\r\n" % (subject.encode(), sid))
        try:
            yield inbox
        finally:
            del self._subscriptions[sid]
            if connection is self._connection:
                connection.write(b"UNSUB %b\r\n" % sid)

    def set_limit(self, inbox: Inbox, messages: int) -> None:
        """Let the server end a subscription once it has delivered that many messages in all."""
        for sid, each in self._subscriptions.items():
            if each is inbox and self._connection is not None:
                self._connection.write(b"UNSUB %b %d\r\n" % (sid, messages))

    def _on_item(self, item: Delivered | ControlLine) -> None:
        self._received += 1
        if isinstance(item, ControlLine):
            self._on_control_line(item)
        elif item.sid == _REPLIES_SID:
            self._requester.deliver(item.message.subject, item.message)
        elif (inbox := self._subscriptions.get(item.sid)) is not None:
            inbox.add(item.message)

    def _on_control_line(self, item: ControlLine) -> None:
        if item.operation == b"PING" and self._connection is not None:
            self._connection.write(b"PONG\r\n")
        elif item.operation == b"PONG" and self._flushes:
            flush = self._flushes.popleft()
            # The refusal of its message comes before the PONG.
            if flush.is_unanswered:
                flush.add(Message("", "", b"", b""))
        elif item.operation == b"INFO":
            info = decode_json(item.line.removeprefix(b"INFO"), ServerInfo)
            self._discover(info)
            self.info = replace(self.info, max_payload=info.max_payload)
        elif item.operation == b"-ERR":
            self._refusal = describe_refusal(item.line)
            self._on_error(self._refusal, subject=find_quoted(item.line) or "")

    def _on_lost(self, cause: str) -> None:
        self.close(RequestError(cause or self._refusal or "the server closed the connection"))

    def _on_error(self, text: str, *, subject: str) -> None:
        """Fail what a permission forbids, instead of letting it time out. `subject` is the one that the error names."""
        is_subscription = "Permissions Violation for Subscription" in text
        if is_subscription and subject.startswith(f"{self._prefix}."):
            hint = "allow that subject, or choose an inbox prefix that the user may subscribe to"
            self.close(RequestError(f"{text}; {hint}", is_transient=False))
        elif "Permissions Violation" in text and subject:
            waiting = (*self._list_inboxes(), *self._flushes)
            named = [inbox for inbox in waiting if subject in (inbox.asked, inbox.subject)]
            for inbox in named if named or is_subscription else self._find_mapped():
                inbox.fail(RequestError(text, is_transient=False))

    def _find_mapped(self) -> list[requester.Inbox[Message]]:
        """Return what waits for a publish that was refused under the subject that a mapping gave it, if that is clear."""
        if self._flushes and self._flushes[0].subject:
            return [self._flushes[0]]
        asking = [inbox for inbox in self._list_inboxes() if inbox.asked and inbox.is_unanswered]
        return asking if len(asking) == 1 else []

    def _discover(self, info: ServerInfo) -> None:
        """Remember the other servers of the cluster. Those given by address present a certificate for the first's name."""
        first = self.servers.addresses[0]
        for url in (info.connect_urls or ()) if self._is_roaming else ():
            with suppress(CommandError):
                found = parse_urls(url).addresses[0]
                address = Address(first.scheme, found.host, found.port, found.host)
                if _is_ip(found.host) and not _is_ip(first.host):
                    address = address._replace(tls_name=first.host)
                if address not in self._addresses:
                    self._addresses.append(address)


def _prepare_tls(settings: ConnectionSettings) -> Callable[[], ssl.SSLContext]:
    """Check the given files at once. The system's roots take a fifth of a second to load, and are seldom needed."""
    load = cache(partial(load_tls, settings))
    if wants_tls(settings):
        load()
    return load


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@asynccontextmanager
async def connect(settings: ConnectionSettings) -> AsyncIterator[Client]:
    """Connect for the duration of the block. Raise CommandError with the cause on failure."""
    with raise_first_error():
        async with anyio.create_task_group() as tasks:
            client = Client(settings, start_task=tasks.start_soon)
            try:
                await client.connect()
                yield client
            finally:
                client.close()
