"""Shared pytest configuration: server selection, and fixtures that start servers and connect clients."""

from __future__ import annotations

import gc
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import hypothesis
import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.deployments import Deployment, deployment
from tests.kit.features import FEATURES
from tests.kit.long_tests import LONG_TESTS
from tests.kit.mqtt import MqttClients, mqtt_clients
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.samples import keep_share, mark_unsampled
from tests.kit.servers import Server, ServerKind, start_server
from tests.kit.websocket_client import websocket_client

pytest_plugins = ["tests.kit.disks", "tests.kit.internal_errors", "tests.kit.timings", "tests.kit.scheduling"]

# Every run generates the same examples, and a busy machine fails none of them. Loading the profile here, and not in a hook,
# lets `--hypothesis-profile` replace it.
hypothesis.settings.register_profile(
    "seeded", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("seeded")

Dial = Callable[..., Any]
StartServer = Callable[..., Server]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--server-kind",
        choices=["real", "ours", "both"],
        default="both",
        help="server to test: real (nats-server), ours (natsfleet) or both (default)",
    )
    parser.addoption("--docker", action="store_true", help="run containers on a Docker engine instead of the stand-in")
    parser.addoption("--share", type=int, default=100, metavar="PERCENT", help="run this share of the selected tests")


def pytest_configure(config: pytest.Config) -> None:
    for feature in FEATURES:
        config.addinivalue_line("markers", f"{feature}: the tests of this feature")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the collected tests from the garbage collector, whose passes over them would stall a test's clients."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_makereport(item, call):
    """Stop at Ctrl-C, which trio wraps in an exception group that pytest takes for a failure."""
    if (
        call.excinfo
        and call.excinfo.errisinstance(BaseExceptionGroup)
        and call.excinfo.group_contains(KeyboardInterrupt)
    ):
        item.session.shouldstop = "interrupted"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "server_kind" not in metafunc.fixturenames:
        return
    metafunc.parametrize("server_kind", list(ServerKind), ids=lambda kind: kind.value, indirect=True, scope="session")


def find_server_kinds(value: object) -> set[ServerKind]:
    """Return the server kinds in a test parameter, searching nested sequences."""
    if isinstance(value, tuple | list):
        return {kind for element in value for kind in find_server_kinds(element)}
    return {value} if isinstance(value, ServerKind) else set()


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]):
    """Add the markers before pytest applies `-m`, and draw the share from the tests that it leaves."""
    add_markers(items)
    keep_server_kind(config, items)
    keep_router_count(config, items)
    result = yield
    keep_share(config, items)
    return result


def add_markers(items: list[pytest.Item]) -> None:
    """Mark tests that are parametrized only with nats-server as `real`, and add the other markers."""
    for item in items:
        for feature, pattern in FEATURES.items():
            if pattern.search(item.nodeid):
                item.add_marker(feature)
        if LONG_TESTS.search(item.nodeid):
            item.add_marker(pytest.mark.long)
        parameters = list(item.callspec.params.values()) if hasattr(item, "callspec") else []
        if find_server_kinds(parameters) == {ServerKind.NATS_SERVER} and not item.get_closest_marker("mixed"):
            item.add_marker(pytest.mark.real)
    mark_unsampled(items)


def keep_server_kind(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply `--server-kind`."""
    selected = config.getoption("--server-kind")
    if selected == "both":
        return
    deselected = [item for item in items if get_server_kind(item) not in (None, ServerKind(selected))]
    config.hook.pytest_deselected(items=deselected)
    deselected_set = set(deselected)
    items[:] = [item for item in items if item not in deselected_set]


def keep_router_count(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests that need one router, if `ROUTERS` asks for more."""
    if os.environ.get("ROUTERS", "") in ("", "1"):
        return
    config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("one_router")])
    items[:] = [item for item in items if not item.get_closest_marker("one_router")]


def get_server_kind(item: pytest.Item) -> ServerKind | None:
    """Return a test's `server_kind` parameter, if it has one."""
    kind: ServerKind | None = item.callspec.params.get("server_kind") if hasattr(item, "callspec") else None
    return kind


@pytest.fixture(autouse=True)
def forbid_natsfleet_in_oracle_tests(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail a test marked `real` if it starts natsfleet, because it runs only in `make oracle`."""
    if request.node.get_closest_marker("real"):
        monkeypatch.setattr("tests.kit.servers.warm_starts", lambda: pytest.fail("starts natsfleet: mark it `mixed`"))


@pytest.fixture(scope="session")
def server_kind(request: pytest.FixtureRequest) -> ServerKind:
    """The kind of server that this test runs against."""
    kind: ServerKind = request.param
    return kind


@pytest.fixture(scope="module")
def shared_server(server_kind: ServerKind) -> Iterator[StartServer]:
    """Start one server per distinct configuration and share it across the module.

    Tests that use a shared server must use unique subjects and clean up after themselves.
    """
    running: dict[str, Server] = {}

    def shared(config: str = "", **options: Any) -> Server:
        key = repr((config, sorted(options.items())))
        if key not in running:
            running[key] = start_server(server_kind, config=config, **options)
        return running[key]

    yield shared
    for server in running.values():
        server.stop()


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    """A certificate authority shared by the test session."""
    return CertificateAuthority(Path(tmp_path_factory.mktemp("certificates")))


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Deployment]:
    """An empty deployment of natsfleet servers."""
    with deployment(ServerKind.NATSFLEET, tmp_path) as instance:
        yield instance


@pytest.fixture
async def dial() -> AsyncIterator[Dial]:
    """`await dial(server, tls=..., tls_first=...)`: a raw connection that has read INFO, closed after the test."""
    async with AsyncExitStack() as stack:

        async def open_client(server: Server, **options: Any) -> RawClient:
            return await stack.enter_async_context(raw_client(server, **options))

        yield open_client


@pytest.fixture
async def login(dial: Dial) -> Dial:
    """`await login(server, user=..., headers=...)`: `dial`, then a successful CONNECT with these options."""

    async def connect(server: Server, **options: Any) -> RawClient:
        client: RawClient = await dial(server)
        return await client.connect(**options)

    return connect


@pytest.fixture
async def mqtt3() -> AsyncIterator[MqttClients]:
    """`await mqtt3(server, client_id, clean=...)`: a connected paho client for MQTT 3.1.1."""
    async with mqtt_clients(4) as clients:
        yield clients


@pytest.fixture
async def mqtt5() -> AsyncIterator[MqttClients]:
    """Like `mqtt3`, for MQTT 5."""
    async with mqtt_clients(5) as clients:
        yield clients


@pytest.fixture
async def dial_websocket() -> AsyncIterator[Dial]:
    """`await dial_websocket(server, path=..., compressed=...)`: a websocket connection that has read INFO."""
    async with AsyncExitStack() as stack:

        async def open_client(server: Server, **options: Any) -> RawClient:
            return await stack.enter_async_context(websocket_client(server, **options))

        yield open_client


@pytest.fixture
def originals(tmp_path):
    """An empty deployment of nats-servers."""
    (tmp_path / "originals").mkdir()
    with deployment(ServerKind.NATS_SERVER, tmp_path / "originals") as servers:
        yield servers
