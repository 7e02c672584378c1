"""The pytest plugin: fixtures, the marker `natsfleet`, and the servers' logs in the report of a failure.

pytest loads this module in every project that has natsfleet installed, so it imports the rest of the package only when a
test asks for a fixture.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from typing import Any, Final

import pytest

from natsfleet import testing

_LOGS_MODULE: Final = "natsfleet.testing.logs"
"""It is imported with the first server. Until then, the hooks have nothing to do."""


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
    arguments = _read_marker(request)
    arguments.pop("size", None)  # It is for a cluster of the same test or module.
    with testing.run_server(**arguments) as node:
        yield node


@pytest.fixture
def nats_cluster(request: pytest.FixtureRequest) -> Iterator[testing.Cluster]:
    """A cluster of three natsfleet nodes for this test alone, whose nodes and leaders it may make fail."""
    with testing.run_cluster(**_read_marker(request)) as cluster:
        yield cluster


def _read_marker(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Combine the markers of the test, its class and its module. For each argument, the closest one wins."""
    arguments: dict[str, Any] = {}
    for marker in request.node.iter_markers("natsfleet"):
        if marker.args:
            raise pytest.UsageError("the marker natsfleet takes only keyword arguments: config, jetstream and size")
        for name, value in marker.kwargs.items():
            arguments.setdefault(name, value)
    return arguments


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    if _LOGS_MODULE not in sys.modules:
        return
    from natsfleet.testing.logs import closed_logs, open_logs

    closed_logs.clear()
    for log in open_logs:
        log.begin_test()


# pytest 7 has only this older kind of wrapper.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    outcome = yield
    if outcome.excinfo is not None:
        return
    report: pytest.TestReport = outcome.get_result()
    if not report.failed or _LOGS_MODULE not in sys.modules:
        return
    from natsfleet.testing.logs import Excerpt, closed_logs, open_logs

    excerpts = list(closed_logs)
    uses_fixture = any(name.startswith("nats_") for name in getattr(item, "fixturenames", ()))
    for log in open_logs:
        # A shared server that has stayed silent says nothing about a test that has not asked for it.
        if uses_fixture or log.has_grown():
            excerpts.append(Excerpt(log.name, log.format_excerpt()))
    for excerpt in sorted(excerpts, key=lambda excerpt: excerpt.name):
        report.sections.append((f"Captured log of natsfleet {excerpt.name}", excerpt.text))
