"""A client that records every message it receives in a background task."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import trio

from tests.kit.protocol_splitter import ProtocolSplitter

RESPONSE_TIMEOUT_S = 20.0
CHUNK_BYTES = 1 << 16


@dataclass(frozen=True)
class Subscription:
    """A subscription's subject and optional queue group."""

    subject: str
    queue: str = ""


def matches(pattern: str, subject: str) -> bool:
    """Return whether `subject` matches the wildcard subject `pattern`."""
    filter_tokens, tokens = pattern.split("."), subject.split(".")
    for index, token in enumerate(filter_tokens):
        if token == ">":
            return len(tokens) > index
        if index >= len(tokens) or token not in ("*", tokens[index]):
            return False
    return len(filter_tokens) == len(tokens)


class Ledger:
    """Delivery counts since the last `reset`.

    A message is identified by the first token of its payload, `ACCOUNT.NUMBER`.

    `plain` counts by client, subscription and message; `shared` by account, queue group and message. A duplicate or
    cross-account delivery is a violation, except for one race in the protocol: a server whose last queue member has
    just left forwards the message to a server that still has members, where plain subscribers receive it a second time.
    `left` holds the queue subscriptions that ended.
    """

    def __init__(self) -> None:
        self.plain: Counter[tuple[str, str, str]] = Counter()
        self.shared: Counter[tuple[str, str, str]] = Counter()
        self.left: set[tuple[str, str]] = set()
        self._suspect_deliveries: list[tuple[SoakClient, Subscription, str, str]] = []

    def record_delivery(self, client: SoakClient, sid: str, subject: str, payload: bytes) -> None:
        message = payload.split(b" ", 1)[0].decode()
        queue = client.all_subscriptions[sid].queue
        if queue:
            count = self.shared[client.account, queue, message] = self.shared[client.account, queue, message] + 1
        else:
            count = self.plain[client.name, sid, message] = self.plain[client.name, sid, message] + 1
        if count > 1 or not message.startswith(client.account + "."):
            self._suspect_deliveries.append((client, client.all_subscriptions[sid], subject, message))

    def record_unsubscribe(self, client: SoakClient, subscriptions: Iterable[Subscription]) -> None:
        """Record the end of any queue subscriptions among `subscriptions`."""
        self.left |= {(client.account, sub.subject) for sub in subscriptions if sub.queue}

    def find_violations(self) -> list[str]:
        """Describe the duplicate and cross-account deliveries that the protocol does not allow."""
        return [
            f"{message} on {subject} reached {client.name} again, or in the wrong account, via {subscription}"
            for client, subscription, subject, message in self._suspect_deliveries
            if subscription.queue
            or not message.startswith(client.account + ".")
            or not any(account == client.account and matches(left, subject) for account, left in self.left)
        ]

    def reset(self) -> None:
        """Clear all counts. No messages may be in flight."""
        self.plain.clear()
        self.shared.clear()
        self.left.clear()
        self._suspect_deliveries.clear()


class SoakClient:
    """A client connection.

    `subscriptions` holds the active subscriptions; `all_subscriptions` also holds those that ended. `lost` is set on
    disconnect.
    """

    def __init__(self, stream: trio.SocketStream, *, name: str, account: str, ledger: Ledger) -> None:
        self.name, self.account = name, account
        self.all_subscriptions: dict[str, Subscription] = {}
        self.subscriptions: dict[str, Subscription] = {}
        self._ledger = ledger
        self.no_responders: Counter[str] = Counter()
        self.errors: list[bytes] = []
        self.lost = trio.Event()
        self._stream = stream
        self._items = ProtocolSplitter()
        self._send_lock = trio.Lock()
        self._changed = trio.Condition()
        self._pongs_expected = self._pongs = 0
        self._sids = 0

    # Sending

    async def subscribe(self, subject: str, *, queue: str = "") -> str:
        """Subscribe without flushing and return the SID."""
        self._sids += 1
        sid = str(self._sids)
        self.all_subscriptions[sid] = self.subscriptions[sid] = Subscription(subject, queue)
        await self.send(f"SUB {subject} {queue} {sid}\r\n".encode())
        return sid

    async def unsubscribe(self, sid: str) -> None:
        """Unsubscribe without flushing. Messages in flight are still recorded."""
        self._ledger.record_unsubscribe(self, [self.subscriptions.pop(sid)])
        await self.send(f"UNSUB {sid}\r\n".encode())

    def clear_subscriptions(self) -> None:
        """Drop all subscriptions because the connection is closing or closed."""
        self._ledger.record_unsubscribe(self, self.subscriptions.values())
        self.subscriptions.clear()

    async def publish(self, subject: str, payload: bytes, *, reply: str = "") -> None:
        """Publish without flushing."""
        await self.send(f"PUB {subject} {reply} {len(payload)}\r\n".encode() + payload + b"\r\n")

    async def flush(self) -> None:
        """Wait until the server has processed everything sent so far, or the connection is lost."""
        self._pongs_expected += 1
        expected = self._pongs_expected
        await self.send(b"PING\r\n")
        await self.wait_for(lambda: self._pongs >= expected, what=f"PONG for {self.name}")

    async def wait_for(self, condition: Callable[[], bool], *, what: str) -> None:
        """Wait until `condition` holds or the connection is lost. Fail on timeout."""
        with trio.move_on_after(RESPONSE_TIMEOUT_S) as scope:
            async with self._changed:
                while not condition() and not self.lost.is_set():
                    await self._changed.wait()
        if scope.cancelled_caught:
            raise AssertionError(f"waited {RESPONSE_TIMEOUT_S} s for {what}")

    async def send(self, data: bytes) -> None:
        """Send `data`, ignoring a closed connection."""
        try:
            async with self._send_lock:
                await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass

    async def close(self) -> None:
        """Close the connection abruptly."""
        await trio.aclose_forcefully(self._stream)

    # Receiving

    async def run(self) -> None:
        """Read until the connection closes."""
        try:
            while data := await self._stream.receive_some(CHUNK_BYTES):
                self._items.feed(data)
                while (item := self._items.take()) is not None:
                    await self._handle_op(item)
                async with self._changed:
                    self._changed.notify_all()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        finally:
            with trio.CancelScope(shield=True):
                await trio.aclose_forcefully(self._stream)
                self.lost.set()
                async with self._changed:
                    self._changed.notify_all()

    async def _handle_op(self, item: bytes) -> None:
        line, _, body = item.partition(b"\r\n")
        args = line.split()
        if args[0] == b"MSG":
            self._ledger.record_delivery(self, args[2].decode(), args[1].decode(), body[:-2])
        elif args[0] == b"HMSG":
            assert body.startswith(b"NATS/1.0 503"), item
            self.no_responders[args[1].decode()] += 1
        elif args[0] == b"PONG":
            self._pongs += 1
        elif args[0] == b"PING":
            await self.send(b"PONG\r\n")
        elif args[0] == b"-ERR":
            self.errors.append(line)


async def connect_client(port: int, *, name: str, account: str, ledger: Ledger, nursery: trio.Nursery) -> SoakClient:
    """Connect to an account and start the reader in `nursery`.

    Raise `OSError` or `trio.BrokenResourceError` if the server is down.
    """
    stream = await trio.open_tcp_stream("127.0.0.1", port, happy_eyeballs_delay=math.inf)
    client = SoakClient(stream, name=name, account=account, ledger=ledger)
    await client.send(
        f'CONNECT {{"verbose":false,"user":"{account}","pass":"{account}","name":"{name}","headers":true,'
        f'"no_responders":true,"protocol":0}}\r\n'.encode()
    )
    nursery.start_soon(client.run)
    await client.flush()
    if client.lost.is_set():
        raise OSError(f"{name} was disconnected: {client.errors}")
    return client
