"""System events are published in order, and only if they have subscribers."""

from __future__ import annotations

import itertools
import json
from typing import Any

from msgspec import Struct

from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.events import EventSource, SystemEvents
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.handover import Admission
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.system.heartbeat import ACCOUNT_INTERVAL_NS
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.kit.stepped_engine import SteppedEngine

SYSTEM, APP = 0, 1
METADATA = {
    "ip": "127.0.0.1",
    "port": 1,
    "start": 10,
    "listener": "client",
    "type": "STANDARD",
    "account": "APP",
    "proto": 0,
}


class AccountStats(Struct):
    server: object
    acc: str
    conns: int
    leafnodes: int


class Router:
    """A `SystemEvents` on a stepped engine, with two accounts and a subscriber in the system account."""

    def __init__(self) -> None:
        options = Options()
        self.engine = SteppedEngine(options)
        numbers = AccountNumbers()
        for name in ("SYS", "APP"):
            self.engine.install_account(numbers.number(name))
        system_client = SystemClient(
            engine=self.engine, log=Logger(lambda level, text, about: None), options=options.log
        )
        self.statistics = 0
        self.seq = 0
        source = EventSource(
            server_id="ME",
            server_block=self._block,
            statistics=self._statistics,
            account_stats=lambda name, view, leafnodes, server: AccountStats(server, name, view.connections, leafnodes),
            new_id=lambda: "x" * 22,
        )
        self.events = SystemEvents(
            system_client, engine=self.engine, numbers=numbers, source=source, now_ns=0, log=Logger(print)
        )
        self.watcher = self.connect(SYSTEM)

    def _block(self) -> dict[str, Any]:
        self.seq += 1
        return {"id": "ME", "seq": self.seq}

    def _statistics(self) -> bytes:
        self.statistics += 1
        return b"{}"

    def connect(self, account: int) -> int:
        return self.engine.open(
            Admission(
                cid=self.engine.next_cid(),
                account=account,
                permissions=None,
                options=ProtocolOptions(echo=True, headers=True),
                payload_max=1 << 20,
                subs_max=100,
                ping_interval_ns=0,
                metadata=json.dumps(METADATA).encode() if account == APP else b"",
                system=account == SYSTEM,
                auth_timeout_ns=None,
            )
        )

    def subscribe(self, subject: str) -> None:
        self.engine.feed(self.watcher, f"SUB {subject} 1\r\n".encode())

    def flush(self) -> list[tuple[str, dict[str, Any]]]:
        self.events.flush(now_ns=1, wall_ns=1)
        return self.received()

    def received(self) -> list[tuple[str, dict[str, Any]]]:
        lines = self.engine.take_output(self.watcher).split(b"\r\n")
        messages = []
        for head, body in itertools.pairwise(lines):
            if head.startswith(b"MSG "):
                messages.append((head.split()[1].decode(), json.loads(body)))
        return messages


def make_closed(
    cid: int, *, account: int | None = APP, reason: CloseReason = CloseReason.CLIENT_CLOSED
) -> ClosedConnection:
    metadata = METADATA if account is not None else {key: value for key, value in METADATA.items() if key != "account"}
    return ClosedConnection(
        cid=cid,
        account=account,
        reason=int(reason),
        stopped_ns=20,
        metadata=json.dumps(metadata).encode(),
        subscriptions=[],
    )


def test_no_events_without_system_account() -> None:
    router = Router()
    router.subscribe("$SYS.>")
    router.events.client_connected(7, "APP", json.dumps(METADATA).encode())
    router.events.client_disconnected(make_closed(7))
    router.events.shutdown()
    assert router.flush() == []


def test_events_without_subscribers_are_not_encoded() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.events.client_connected(7, "APP", json.dumps(METADATA).encode())
    router.events.client_disconnected(make_closed(7))
    assert router.flush() == [] and router.seq == 0
    router.events.tick(now_ns=10**18)
    assert router.statistics == 0


def test_conns_event_comes_first_and_once_per_batch() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.>")
    cid = router.connect(APP)
    for _ in range(2):
        router.events.client_connected(cid, "APP", json.dumps(METADATA).encode())
    published = router.flush()
    assert [subject for subject, _ in published] == [
        "$SYS.SERVER.ACCOUNT.APP.CONNS",
        "$SYS.ACCOUNT.APP.SERVER.CONNS",
        "$SYS.ACCOUNT.APP.CONNECT",
        "$SYS.ACCOUNT.APP.CONNECT",
    ]
    assert published[0][1]["conns"] == 1
    assert router.flush() == []


def test_missing_metadata_is_fetched_from_engine() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.ACCOUNT.*.CONNECT")
    cid = router.connect(APP)
    router.events.client_connected(cid, "APP")
    [(_, body)] = router.flush()
    assert (body["client"]["id"], body["client"]["host"]) == (cid, "127.0.0.1")


def test_connect_event_of_closed_client_waits_for_disconnect() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.ACCOUNT.APP.*")
    router.events.client_connected(99, "APP")
    assert router.flush() == []
    router.events.client_disconnected(make_closed(99))
    assert [subject for subject, _ in router.flush()] == ["$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.DISCONNECT"]


def test_auth_failure_uses_global_account_without_conns_event() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.>")
    router.events.client_disconnected(make_closed(9, account=None, reason=CloseReason.AUTHENTICATION_FAILURE))
    assert [subject for subject, _ in router.flush()] == [
        "$SYS.SERVER.ME.CLIENT.AUTH.ERR",
        "$SYS.ACCOUNT.$G.DISCONNECT",
    ]


def test_conns_event_repeats_while_account_has_clients() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.ACCOUNT.APP.SERVER.CONNS")
    cid = router.connect(APP)
    router.events.client_connected(cid, "APP", json.dumps(METADATA).encode())
    assert len(router.flush()) == 1
    router.events.tick(now_ns=ACCOUNT_INTERVAL_NS)
    assert router.received() == []
    router.events.tick(now_ns=ACCOUNT_INTERVAL_NS + 1)
    assert len(router.received()) == 1
    router.engine.disconnect(cid)
    router.events.tick(now_ns=2 * ACCOUNT_INTERVAL_NS + 1)
    router.events.tick(now_ns=3 * ACCOUNT_INTERVAL_NS + 1)
    assert router.received() == []


def test_new_server_triggers_statsz() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.SERVER.*.STATSZ")
    router.engine.feed(router.watcher, b'PUB $SYS.SERVER.OTHER.STATSZ 25\r\n{"server":{"id":"OTHER"}}\r\n')
    router.received()
    [event] = [event for event in router.engine.events(at_most=10) if isinstance(event, Delivery)]
    router.events.on_message(event, now_ns=5)
    assert [subject for subject, _ in router.received()] == ["$SYS.SERVER.ME.STATSZ"]
    assert router.events.known.names().keys() == {"OTHER"}
    router.events.on_message(event, now_ns=10**12)
    assert router.received() == []


def test_no_events_after_shutdown() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.>")
    router.events.shutdown()
    router.events.client_disconnected(make_closed(9))
    router.events.shutdown()
    assert [subject for subject, _ in router.flush()] == ["$SYS.SERVER.ME.SHUTDOWN"]


def test_lame_duck_suppresses_shutdown_event() -> None:
    router = Router()
    router.events.start(SYSTEM)
    router.subscribe("$SYS.>")
    router.events.lame_duck()
    router.events.shutdown()
    assert [subject for subject, _ in router.received()] == ["$SYS.SERVER.ME.LAMEDUCK"]
