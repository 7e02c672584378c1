"""Replacing imports in an engine that has subscriptions and pending requests."""

from __future__ import annotations

from natsfleet.shared.engine.handover import Admission, ConnectOptions
from natsfleet.shared.engine.native import Imports
from natsfleet.shared.engine.rule_specs import ServiceImportSpec
from tests.kit.config_files import options
from tests.kit.eventually import eventually_blocking
from tests.kit.growth import Meter, assert_linear
from tests.kit.stepped_engine import SteppedEngine

SIZE = 500
EXPORTER = 0
MINUTE_NS = 60 * 10**9


def start_engine(accounts: int) -> SteppedEngine:
    engine = SteppedEngine(options("cluster { name: c, port: 6222 }"))
    engine.install_account(accounts, None)
    return engine


def connect(engine: SteppedEngine, account: int) -> int:
    handover = Admission(
        cid=engine.next_cid(),
        account=account,
        permissions=None,
        payload_max=1024,
        subs_max=1,
        ping_interval_ns=MINUTE_NS,
        first_pong_info=b"",
        metadata=b"",
        auth_timeout_ns=None,
        options=ConnectOptions(),
    )
    return engine.open(handover)


def service_imports(subjects: list[bytes]) -> Imports:
    services = [
        ServiceImportSpec(EXPORTER, subject, subject, "singleton", MINUTE_NS, False, None, False)
        for subject in subjects
    ]
    return Imports(name=b'"I"', server=b'"S"', streams=[], services=services)


def test_cost_is_linear_in_importers_with_subscriptions() -> None:
    def install(count: int, meter: Meter) -> None:
        engine, importers = start_engine(count), range(1, count + 1)
        for account in importers:
            engine.subscribe(account=account, subject=b"s", tag=account)
        changes = {account: service_imports([b"s"]) for account in importers}
        meter.run("install", lambda: (engine.install_imports(changes), engine.settle()))

    assert_linear(install, SIZE)


def test_cost_is_linear_in_imports_with_pending_requests() -> None:
    def reinstall(count: int, meter: Meter) -> None:
        engine, subjects = start_engine(1), [b"s.%05d" % number for number in range(count)]
        engine.feed(connect(engine, EXPORTER), b"SUB s.* 1\r\n")
        changes = {1: service_imports(subjects)}
        engine.install_imports(changes)
        engine.feed(connect(engine, 1), b"".join(b"PUB %b reply 0\r\n\r\n" % subject for subject in subjects))
        # The engine may take further turns to read so many requests.
        eventually_blocking(lambda: len(engine.pending_requests(EXPORTER, at_most=count)) == count)
        meter.run("install", lambda: (engine.install_imports(changes), engine.settle()))
        assert len(engine.pending_requests(EXPORTER, at_most=count)) == count

    assert_linear(reinstall, SIZE)
