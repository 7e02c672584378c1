"""The pytest plugin: fixtures, the marker `natsfleet`, and the servers' logs in the report of a failure.

pytest loads this module in every project that has natsfleet installed, so it imports the rest of the package only when a
test asks for a fixture.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

from natsfleet import testing

if TYPE_CHECKING:
    from natsfleet.testing.logs import Log

_LOG_SIZES: Final = pytest.StashKey["dict[Log, int]"]()
"""The size of each log when the test began."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "natsfleet(config='', jetstream=True, size=3): the arguments of nats_server or nats_cluster"
    )


@pytest.fixture(scope="session")
def nats_shared_server() -> Iterator[testing.SharedServer]:
    """The natsfleet server of `nats_account`. Each process of pytest starts one when a test first needs it."""
    with testing.run_shared_server() as server:
        yield server


@pytest.fixture
def nats_account(request: pytest.FixtureRequest, nats_shared_server: testing.SharedServer) -> Iterator[testing.Account]:
    """A fresh account with JetStream on a shared natsfleet server. Connect to its `url`."""
    if _read_marker(request) and {"nats_server", "nats_cluster"}.isdisjoint(request.fixturenames):
        raise pytest.UsageError(
            "the marker natsfleet does not apply to nats_account; use nats_server, or override nats_shared_server"
        )
    with nats_shared_server.account() as account:
        yield account


@pytest.fixture
def nats_server(request: pytest.FixtureRequest) -> Iterator[testing.Node]:
    """A natsfleet server for this test alone, which it may kill, pause, drain or restart."""
    with testing.run_server(**_read_marker(request)) as node:
        yield node


@pytest.fixture
def nats_cluster(request: pytest.FixtureRequest) -> Iterator[testing.Cluster]:
    """A cluster of three natsfleet nodes for this test alone, whose nodes and leaders it may make fail."""
    with testing.run_cluster(**_read_marker(request)) as cluster:
        yield cluster


def _read_marker(request: pytest.FixtureRequest) -> dict[str, Any]:
    marker = request.node.get_closest_marker("natsfleet")
    if marker is None:
        return {}
    if marker.args:
        raise pytest.UsageError("the marker natsfleet takes only keyword arguments: config, jetstream and size")
    return dict(marker.kwargs)


def _list_open_logs() -> list[Log]:
    module = sys.modules.get("natsfleet.testing.logs")
    if module is None:
        return []
    return sorted(module.open_logs, key=lambda log: log.name)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if logs := _list_open_logs():
        item.stash[_LOG_SIZES] = {log: log.measure_bytes() for log in logs}


# pytest 7 has only this older kind of wrapper.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    outcome = yield
    if outcome.excinfo is not None:
        return
    report: pytest.TestReport = outcome.get_result()
    if not report.failed:
        return
    sizes = item.stash.get(_LOG_SIZES, {})
    uses_fixture = any(name.startswith("nats_") for name in getattr(item, "fixturenames", ()))
    for log in _list_open_logs():
        test_start = sizes.get(log, 0)
        excerpt = log.format_excerpt(test_start=test_start)
        # A shared server that has stayed silent says nothing about a test that has not asked for it.
        if uses_fixture or log.measure_bytes() > test_start:
            report.sections.append((f"Captured log of natsfleet {log.name}", excerpt))
