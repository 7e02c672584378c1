"""A NATS client for the operator tools: requests and inboxes, on raw bytes and with a deadline on every wait."""

from __future__ import annotations

import asyncio
import ipaddress
import itertools
import secrets
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import cache, partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from services.shared.client.credentials import Login, load_login, load_tls, renew_token, wants_tls
from services.shared.client.errors import CommandError
from services.shared.client.handshake import (
    Dial,
    Handshake,
    HandshakeError,
    Link,
    ServerInfo,
    TlsPolicy,
    describe_refusal,
)
from services.shared.client.local import open_local_link
from services.shared.client.settings import Address, ConnectionSettings, parse_urls
from services.shared.wire.client_protocol import (
    Message,
    MessageLine,
    encode_publish,
    parse_message_line,
    split_line,
)
from services.shared.wire.lines import is_argument
from services.shared.wire.quote import find_quoted
from services.shared.wire.untrusted_json import decode_json

CONNECT_S: Final = 12.0
"""The time to reach any one of the servers, unless the timeout for responses is longer."""
SERVER_S_MIN: Final = 3.0
_REPLIES_SID: Final = b"0"


class RequestError(CommandError):
    """A request got no response. If it `is_transient`, a later attempt may succeed."""

    def __init__(self, text: str, *, is_transient: bool = True, may_have_arrived: bool = True) -> None:
        super().__init__(text)
        self.is_transient = is_transient
        self.may_have_arrived = may_have_arrived


class Inbox:
    """Collects the messages for one subject. `asked` is the subject of the request that they answer, if any."""

    def __init__(self, subject: str, *, timeout_s: float, asked: str = "") -> None:
        self.subject = subject
        self.asked = asked
        self.received = 0
        self._timeout_s = timeout_s
        self._queue: asyncio.Queue[Message | RequestError] = asyncio.Queue()

    def put(self, item: Message | RequestError) -> None:
        self.received += 1
        self._queue.put_nowait(item)

    def take_waiting(self) -> list[Message]:
        """Return the messages that have arrived. Raise RequestError if the connection was lost."""
        items = [self._queue.get_nowait() for _ in range(self._queue.qsize())]
        if error := next((item for item in items if isinstance(item, RequestError)), None):
            raise error
        return [item for item in items if isinstance(item, Message)]

    async def next(self) -> Message:
        """Return the next message. Raise RequestError after the timeout, or if the connection was lost."""
        try:
            async with asyncio.timeout(self._timeout_s if self._queue.empty() else None):
                item = await self._queue.get()
        except TimeoutError:
            raise RequestError(f"no response within {self._timeout_s:g} s") from None
        if isinstance(item, RequestError):
            raise item
        return item


class Access(NamedTuple):
    """How a client logs in."""

    login: Login
    tls: TlsPolicy
    dial: Dial | None = None


class Client:
    """A lost connection fails what is waiting on it. The next request connects again, to any server of the cluster.

    With `access`, the client takes no credentials or certificates from the settings, and connects only once.
    """

    def __init__(self, settings: ConnectionSettings, access: Access | None = None) -> None:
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
        self._replies = f"{self._prefix}.{secrets.token_hex(11)}"
        self._numbers = itertools.count(1)
        self._inboxes: dict[str, Inbox] = {}
        """By reply subject for a request, and otherwise by subscription ID."""
        self._flushes: deque[Inbox] = deque()
        """One for each PING that awaits its PONG."""
        self._link: Link | None = None
        self._reading: asyncio.Task[None] | None = None
        self._connecting = asyncio.Lock()
        self._failed_at_s, self._failure = 0.0, ""
        self._received = 0

    @property
    def is_connected(self) -> bool:
        return self._link is not None

    async def connect(self) -> Link:
        """Return the connection, opening it if necessary. Raise RequestError with each server's cause."""
        clock = asyncio.get_running_loop().time
        asked_s = clock()
        async with self._connecting:
            if self._link is None and self.info.server_id and not self._is_roaming:
                raise RequestError("the connection was lost", is_transient=False, may_have_arrived=False)
            if self._link is None and self._failed_at_s <= asked_s:  # requests that wait together share one attempt
                self._failure = await self._try_servers()
                self._failed_at_s = clock()
            if self._link is None:
                raise RequestError(f"cannot connect to {self._failure}", may_have_arrived=False)
            return self._link

    async def _try_servers(self) -> str:
        clock, causes = asyncio.get_running_loop().time, list[str]()
        if self.settings.local_node:
            try:
                self._adopt(await open_local_link(self.settings.local_node, self._tls, timeout_s=CONNECT_S))
            except HandshakeError as error:
                return f"the local node: {error}"
            return ""
        if self.info.server_id and not self.servers.login:
            self._login = renew_token(self._login, self.settings)
        deadline_s = clock() + max(CONNECT_S, self._timeout_s)
        for remaining in range(len(self._addresses), 0, -1):
            if (left_s := deadline_s - clock()) <= 0:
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
        self._link, self._tls, self.info = link, link.tls, replace(link.info, max_payload=max_payload)
        self.server_max_payload = link.info.max_payload
        self._discover(link.info)
        link.writer.write(f"SUB {self._replies}.* ".encode() + _REPLIES_SID + b"\r\n")
        self._reading = asyncio.create_task(self._read(link))

    def close(self, error: RequestError | None = None) -> None:
        """Drop the connection, and fail everything that waits on it."""
        if self._link is not None and self._reading is not None:
            self._link.writer.transport.abort()
            self._reading.cancel()
            self._link = None
        for inbox in (*self._inboxes.values(), *self._flushes):
            inbox.put(error or RequestError("the connection was closed"))
        self._flushes.clear()

    async def request(
        self, subject: str, payload: bytes = b"", *, headers: bytes = b"", timeout_s: float = 0
    ) -> Message:
        """Send a request and return its response, or raise RequestError. `timeout_s` can only lengthen the wait."""
        await self.connect()
        reply, received = f"{self._replies}.{next(self._numbers)}", self._received
        self._inboxes[reply] = inbox = Inbox(reply, timeout_s=max(timeout_s, self._timeout_s), asked=subject)
        try:
            self.publish(subject, payload, reply=reply, headers=headers)
            response = await inbox.next()
        except RequestError as error:
            if error.is_transient and self._received == received and self._is_roaming:
                self.close(error)  # a server that has vanished never closes the connection
            raise
        finally:
            del self._inboxes[reply]
        if response.status.startswith("503") and not response.payload:
            raise RequestError("no responders", may_have_arrived=False)
        return response

    def publish(self, subject: str, payload: bytes = b"", *, reply: str = "", headers: bytes = b"") -> None:
        """Queue a message on the open connection, or raise RequestError."""
        if self._link is None:
            raise RequestError("the connection was lost", may_have_arrived=False)
        if not subject or not is_argument(subject):
            raise RequestError(f"{subject!r} is not a valid subject", is_transient=False)
        if (size := len(headers) + len(payload)) > self.info.max_payload:
            raise RequestError(f"{size} bytes exceed the max_payload of {self.info.max_payload}", is_transient=False)
        self._link.writer.write(encode_publish(subject, payload, reply=reply, headers=headers))

    async def flush(self, *, published: str = "") -> None:
        """Return once the server has taken all that was sent. Raise RequestError if it refuses the `published` subject."""
        link = await self.connect()
        self._flushes.append(inbox := Inbox(published, timeout_s=self._timeout_s))
        link.writer.write(b"PING\r\n")
        await inbox.next()

    @contextmanager
    def inbox(self, *, timeout_s: float, subject: str = "") -> Iterator[Inbox]:
        """Subscribe to a new subject or the given one, on the open connection. A reconnect does not renew that."""
        if (link := self._link) is None:
            raise RequestError("the connection was lost")
        sid, subject = str(next(self._numbers)), subject or f"{self._prefix}.{secrets.token_hex(11)}"
        self._inboxes[sid] = inbox = Inbox(subject, timeout_s=max(timeout_s, self._timeout_s))
        link.writer.write(f"SUB {subject} {sid}\r\n".encode())
        try:
            yield inbox
        finally:
            del self._inboxes[sid]
            if link is self._link:
                link.writer.write(f"UNSUB {sid}\r\n".encode())

    def set_limit(self, inbox: Inbox, messages: int) -> None:
        """Let the server end a subscription once it has delivered that many messages in all."""
        for sid, each in self._inboxes.items():
            if each is inbox and self._link is not None:
                self._link.writer.write(f"UNSUB {sid} {messages}\r\n".encode())

    async def _read(self, link: Link) -> None:
        cause = "the server closed the connection"
        try:
            while line := await link.reader.readline():
                self._received += 1
                operation, *arguments = split_line(line)
                if operation in (b"MSG", b"HMSG"):
                    await self._read_message(link, parse_message_line(operation, arguments))
                elif operation == b"PING":
                    link.writer.write(b"PONG\r\n")
                elif operation == b"PONG" and self._flushes:
                    self._flushes.popleft().put(Message("", "", b"", b""))
                elif operation == b"INFO":
                    self._discover(info := decode_json(line.removeprefix(b"INFO"), ServerInfo))
                    self.info = replace(self.info, max_payload=info.max_payload)
                elif operation == b"-ERR":
                    cause = describe_refusal(line)
                    self._on_error(cause, subject=find_quoted(line) or "")
        except (OSError, EOFError, ValueError) as error:
            cause = f"the connection was lost ({error})"
        self.close(RequestError(cause))

    async def _read_message(self, link: Link, line: MessageLine) -> None:
        message = line.to_message(await link.reader.readexactly(line.following_bytes))
        key = message.subject if line.sid == _REPLIES_SID else line.sid.decode()
        if (inbox := self._inboxes.get(key)) is not None:
            inbox.put(message)

    def _on_error(self, text: str, *, subject: str) -> None:
        """Fail what a permission forbids, instead of letting it time out. `subject` is the one that the error names."""
        is_subscription = "Permissions Violation for Subscription" in text
        if is_subscription and subject.startswith(f"{self._prefix}."):
            hint = "allow that subject, or choose an inbox prefix that the user may subscribe to"
            self.close(RequestError(f"{text}; {hint}", is_transient=False))
        elif "Permissions Violation" in text and subject:
            waiting = (*self._inboxes.values(), *self._flushes)
            named = [inbox for inbox in waiting if subject in (inbox.asked, inbox.subject)]
            for inbox in named if named or is_subscription else self._find_mapped():
                inbox.put(RequestError(text, is_transient=False))

    def _find_mapped(self) -> list[Inbox]:
        """Return what waits for a publish that was refused under the subject that a mapping gave it, if that is clear."""
        if self._flushes and self._flushes[0].subject:
            return [self._flushes[0]]
        asking = [inbox for inbox in self._inboxes.values() if inbox.asked and not inbox.received]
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
    client = Client(settings)
    try:
        await client.connect()
        yield client
    finally:
        client.close()
