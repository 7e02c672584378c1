"""What is noted is told in order, once somebody listens, and nothing is told otherwise."""

from __future__ import annotations

import itertools
import json
from typing import Any

from services.router.closed_ring import Closed
from services.router.own_traffic import OwnTraffic
from services.router.system_events import Speaker, SystemEvents
from services.shared.config.options.node import Options
from services.shared.engine.events import Delivery
from services.shared.engine.handover import Handover
from services.shared.engine.manual import ManualForwarding
from services.shared.member.accounts import AccountNumbers
from services.shared.member.engine_limits import engine_limits
from services.shared.member.heartbeat import ACCOUNT_PAUSE_NS
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

SYSTEM, APP = 0, 1
NOTE = {
    "ip": "127.0.0.1",
    "port": 1,
    "start": 10,
    "listener": "client",
    "type": "STANDARD",
    "account": "APP",
    "proto": 0,
}


class Router:
    """An engine with a system account, an account and a watcher, and the events under test."""

    def __init__(self) -> None:
        options = Options()
        self.engine = ManualForwarding(engine_limits(options, memory_bytes=1 << 30), seed=1)
        numbers = AccountNumbers()
        for name in ("SYS", "APP"):
            self.engine.install_account(numbers.number(name))
        own = OwnTraffic(engine=self.engine, log=Logger(lambda level, text: None), options=options.log)
        self.statistics = 0
        self.seq = 0
        speaker = Speaker(
            server_id="ME",
            block=self._block,
            statistics=self._statistics,
            figures=lambda name, view, leafs: {"acc": name, "conns": view.connections, "leafnodes": leafs},
            draw_id=lambda: "x" * 22,
        )
        self.events = SystemEvents(own, engine=self.engine, numbers=numbers, speaker=speaker, now_ns=0)
        self.watcher = self.connect(SYSTEM)

    def _block(self) -> dict[str, Any]:
        self.seq += 1
        return {"id": "ME", "seq": self.seq}

    def _statistics(self) -> bytes:
        self.statistics += 1
        return b"{}"

    def connect(self, account: int) -> int:
        return self.engine.open(
            Handover(
                cid=self.engine.next_cid(), account=account, permit=None, verbose=False, pedantic=False, echo=True,
                headers=True, no_responders=False, payload_max=1 << 20, subs_max=100, ping_interval_ns=0,
                first_pong_info=b"", about=json.dumps(NOTE).encode() if account == APP else b"", system=account == SYSTEM,
                connect_within_ns=None,
            )
        )  # fmt: skip

    def listen(self, subject: str) -> None:
        self.engine.feed(self.watcher, f"SUB {subject} 1\r\n".encode())

    def flush(self) -> list[tuple[str, dict[str, Any]]]:
        self.events.flush(now_ns=1, wall_ns=1)
        return self.heard()

    def heard(self) -> list[tuple[str, dict[str, Any]]]:
        lines = self.engine.take_output(self.watcher).data.split(b"\r\n")
        found = []
        for head, body in itertools.pairwise(lines):
            if head.startswith(b"MSG "):
                found.append((head.split()[1].decode(), json.loads(body)))
        return found


def ended(cid: int, *, account: int | None = APP, reason: CloseReason = CloseReason.CLIENT_CLOSED) -> Closed:
    note = NOTE if account is not None else {key: value for key, value in NOTE.items() if key != "account"}
    return Closed(cid=cid, account=account, reason=int(reason), stopped_ns=20, note=json.dumps(note).encode(),
                  subscriptions=[])  # fmt: skip


def test_nothing_is_told_without_a_system_account() -> None:
    router = Router()
    router.listen("$SYS.>")
    router.events.admitted(7, "APP", json.dumps(NOTE).encode())
    router.events.ended(ended(7))
    router.events.shutdown()
    assert router.flush() == []


def test_what_nobody_listens_to_is_not_written() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.events.admitted(7, "APP", json.dumps(NOTE).encode())
    router.events.ended(ended(7))
    assert router.flush() == [] and router.seq == 0
    router.events.tick(now_ns=10**18)
    assert router.statistics == 0


def test_figures_come_first_and_once_for_all_that_happened() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.>")
    cid = router.connect(APP)
    for _ in range(2):
        router.events.admitted(cid, "APP", json.dumps(NOTE).encode())
    told = router.flush()
    assert [subject for subject, _ in told] == [
        "$SYS.SERVER.ACCOUNT.APP.CONNS", "$SYS.ACCOUNT.APP.SERVER.CONNS", "$SYS.ACCOUNT.APP.CONNECT",
        "$SYS.ACCOUNT.APP.CONNECT",
    ]  # fmt: skip
    assert told[0][1]["conns"] == 1
    assert router.flush() == []


def test_whom_the_engine_let_in_is_asked_of_it() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.ACCOUNT.*.CONNECT")
    cid = router.connect(APP)
    router.events.admitted(cid, "APP")
    [(_, body)] = router.flush()
    assert (body["client"]["id"], body["client"]["host"]) == (cid, "127.0.0.1")


def test_whoever_has_left_before_it_was_told_of_is_told_of_with_its_end() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.ACCOUNT.APP.*")
    router.events.admitted(99, "APP")
    assert router.flush() == []
    router.events.ended(ended(99))
    assert [subject for subject, _ in router.flush()] == ["$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.DISCONNECT"]


def test_who_is_not_known_is_told_of_in_the_global_account_without_figures() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.>")
    router.events.ended(ended(9, account=None, reason=CloseReason.AUTHENTICATION_FAILURE))
    assert [subject for subject, _ in router.flush()] == [
        "$SYS.SERVER.ME.CLIENT.AUTH.ERR", "$SYS.ACCOUNT.$G.DISCONNECT",
    ]  # fmt: skip


def test_figures_are_told_again_while_there_is_somebody() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.ACCOUNT.APP.SERVER.CONNS")
    cid = router.connect(APP)
    router.events.admitted(cid, "APP", json.dumps(NOTE).encode())
    assert len(router.flush()) == 1
    router.events.tick(now_ns=ACCOUNT_PAUSE_NS)
    assert router.heard() == []
    router.events.tick(now_ns=ACCOUNT_PAUSE_NS + 1)
    assert len(router.heard()) == 1
    router.engine.lost(cid)
    router.events.tick(now_ns=2 * ACCOUNT_PAUSE_NS + 1)
    router.events.tick(now_ns=3 * ACCOUNT_PAUSE_NS + 1)
    assert router.heard() == []


def test_a_server_that_is_heard_of_first_is_told_of_this_one() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.SERVER.*.STATSZ")
    router.engine.feed(router.watcher, b'PUB $SYS.SERVER.OTHER.STATSZ 25\r\n{"server":{"id":"OTHER"}}\r\n')
    router.heard()
    [event] = [event for event in router.engine.events(at_most=10) if isinstance(event, Delivery)]
    router.events.take(event, now_ns=5)
    assert [subject for subject, _ in router.heard()] == ["$SYS.SERVER.ME.STATSZ"]
    assert router.events.known.ids() == {"OTHER"}
    router.events.take(event, now_ns=10**12)
    assert router.heard() == []


def test_after_its_farewell_a_server_says_nothing() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.>")
    router.events.shutdown()
    router.events.ended(ended(9))
    router.events.shutdown()
    assert [subject for subject, _ in router.flush()] == ["$SYS.SERVER.ME.SHUTDOWN"]


def test_a_server_that_moved_its_clients_away_does_not_say_that_it_ends() -> None:
    router = Router()
    router.events.open(SYSTEM)
    router.listen("$SYS.>")
    router.events.lame_duck()
    router.events.shutdown()
    assert [subject for subject, _ in router.heard()] == ["$SYS.SERVER.ME.LAMEDUCK"]
