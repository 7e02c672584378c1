"""The events. Each prepares what it needs, measures one action, and then checks its effect."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeVar

from bench.kit.meter import Meter
from bench.router_shapes import shapes
from bench.router_shapes.crowd import Crowd, PeerKind, count_subscriptions
from bench.router_shapes.node import Link, Node, Page, decode_page
from bench.router_shapes.shapes import Settings, Shape
from bench.router_shapes.wires import encode_login
from bench.shapes.answers import WrongAnswerError, expect
from bench.shapes.connection import encode_publish

START = "start"
_DENIED_PUBLISHES = 10_000
_PAGE_ENTRIES_MAX = 1_024
# The bystanders and the witnesses come and go with their subscriptions, and so do some of the server's own.
_STRAY_CONNECTIONS_MAX, _STRAY_SUBSCRIPTIONS_MAX = 3, 10
_Result = TypeVar("_Result")


@dataclass(slots=True, kw_only=True)
class Trial:
    """A node that has its whole shape, and the meter for it."""

    shape: Shape
    node: Node
    crowd: Crowd
    meter: Meter
    repetitions_max: int
    settings: Settings = dataclasses.field(default_factory=Settings)

    def measure(self, action: Callable[[], _Result], *, times: int = 1) -> _Result:
        """Measure up to `times` calls of the action, and return the last result."""
        results = deque[_Result](maxlen=1)
        self.meter.measure(lambda _: results.append(action()), times=times)
        return results[0]

    def expect_connections(self) -> None:
        """Check that the server has as many clients and leafnodes as the crowd."""
        found, wanted = self.node.read("/connz?limit=1").total, len(self.crowd.clients) + len(self.crowd.leafnodes)
        _expect_between("connections", found, wanted, wanted + _STRAY_CONNECTIONS_MAX)

    @contextlib.contextmanager
    def removing(self, subscriptions: int) -> Iterator[None]:
        """Check that the server has at least so many subscriptions fewer afterwards."""
        before = self.node.read("/varz").subscriptions
        yield
        removed = before - self.node.read("/varz").subscriptions
        _expect_between("removed subscriptions", removed, subscriptions - _STRAY_SUBSCRIPTIONS_MAX, before)


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A row of the report. One that `uses_up` the shape has a newly started and filled server to itself."""

    name: str
    run: Callable[[Trial], None]
    applies: Callable[[Shape], bool] = lambda _: True
    uses_up: bool = False


def _expect_between(what: str, found: int, least: int, most: float = float("inf")) -> None:
    if not least <= found <= most:
        raise WrongAnswerError(f"{what}: wanted {least} to {most}, found {found}")


def _list_links(links: int | Sequence[Link] | None) -> Sequence[Link]:
    return links if isinstance(links, Sequence) else ()


def _read_page(trial: Trial, path: str) -> Page:
    return decode_page(trial.measure(lambda: trial.node.fetch(path), times=trial.repetitions_max))


def _varz(trial: Trial) -> None:
    _expect_between("subscriptions", _read_page(trial, "/varz").subscriptions, count_subscriptions(trial.crowd.members))


def _connz(trial: Trial, *, query: str) -> None:
    page, clients = _read_page(trial, f"/connz?{query}"), trial.shape.clients + trial.shape.leafnodes
    listed, largest = _list_links(page.connections), trial.crowd.members[0].subscriptions
    _expect_between("clients", page.total, clients, clients + _STRAY_CONNECTIONS_MAX)
    _expect_between("listed clients", len(listed), min(clients, _PAGE_ENTRIES_MAX))
    if query == "sort=subs":
        expect("subscriptions of the first client", listed[0].subscriptions, largest)
    if query == "subs=1":
        expect("longest list of subscriptions", max(len(each.subscriptions_list) for each in listed), largest)


def _subsz(trial: Trial, *, query: str) -> None:
    page, count = _read_page(trial, f"/subsz?{query}"), count_subscriptions(trial.crowd.members)
    _expect_between("subscriptions", page.num_subscriptions, count)
    if "test=" in query:
        expect("matching subscriptions", len(page.subscriptions_list), 1)
    elif query:
        local = count_subscriptions(trial.shape.list_clients())
        _expect_between("listed subscriptions", len(page.subscriptions_list), min(local, _PAGE_ENTRIES_MAX))


def _routez(trial: Trial) -> None:
    peer = trial.crowd.join("route")
    routes = _list_links(_read_page(trial, "/routez").routes)
    expect("subscriptions of the routes", [each.subscriptions for each in routes], [count_subscriptions(peer.members)])
    trial.crowd.drop(peer)


def _leafz(trial: Trial) -> None:
    peer = trial.crowd.join("leafnode")
    found = sorted(each.subscriptions for each in _list_links(_read_page(trial, "/leafz").leafs))
    wanted = [each.subscriptions for each in trial.shape.list_leafnodes()] + [count_subscriptions(peer.members)]
    expect("subscriptions of the leafnodes", found, wanted)
    trial.crowd.drop(peer)


def _accountz(trial: Trial) -> None:
    _expect_between("accounts", len(_read_page(trial, "/accountz").accounts), trial.shape.accounts + 3)


def _accstatz(trial: Trial) -> None:
    _expect_between("accounts in use", len(_read_page(trial, "/accstatz").account_statz), trial.shape.accounts + 1)


def _healthz(trial: Trial) -> None:
    expect("status", _read_page(trial, "/healthz").status, "ok")


def _deny_publishes(trial: Trial) -> None:
    wires = trial.crowd.wires
    wire = wires.dial(trial.node.server.load_port)
    wires.send(wire, encode_login(shapes.DENIED_USER))
    wires.flush([wire])
    wires.send(wire, b"".join(encode_publish(f"secret.{number}") for number in range(_DENIED_PUBLISHES)))
    trial.measure(lambda: wires.wait("all denials", [wire], lambda _: wire.denials == _DENIED_PUBLISHES))
    wires.close([wire])


def _count_peers(trial: Trial, kind: PeerKind) -> int:
    if kind == "gateway":
        return len(trial.node.read("/gatewayz").inbound_gateways)
    page = trial.node.read("/varz")
    return page.leafnodes - trial.shape.leafnodes if kind == "leafnode" else int(page.routes != 0)


def _join(trial: Trial, *, kind: PeerKind) -> None:
    peer = trial.measure(lambda: trial.crowd.join(kind))
    expect("peers", _count_peers(trial, kind), 1)
    trial.crowd.drop(peer)


def _end(trial: Trial, *, kind: PeerKind) -> None:
    peer = trial.crowd.join(kind)
    # The interest of a gateway does not count as subscriptions.
    with trial.removing(0 if kind == "gateway" else count_subscriptions(peer.members)):
        trial.measure(lambda: trial.crowd.drop(peer))
    expect("peers", _count_peers(trial, kind), 0)


def _reload(trial: Trial, settings: Settings) -> None:
    trial.settings = settings
    trial.node.configure(trial.shape, settings)
    before = trial.node.read("/varz")
    with trial.node.connect(shapes.SYSTEM_USER) as system:
        response = trial.measure(lambda: system.request(f"$SYS.REQ.SERVER.{before.server_id}.RELOAD"))
    expect("status and error", response.status or json.loads(response.payload).get("error"), None)
    expect("a new load time", trial.node.read("/varz").config_load_time != before.config_load_time, True)
    trial.expect_connections()


def _reload_user(trial: Trial) -> None:
    _reload(trial, dataclasses.replace(trial.settings, has_added_user=True))
    with trial.node.connect(shapes.ADDED_USER) as added:
        expect("message of the added user", added.request(added.reply, b"hello").payload, b"hello")


def _reload_import(trial: Trial) -> None:
    with trial.node.connect() as witness, trial.node.connect(shapes.EXPORTER) as exporter:
        _reload(trial, dataclasses.replace(trial.settings, import_to=witness.listen()))
        exporter.send(encode_publish(shapes.IMPORTED, b"hello"))
        expect("imported message", witness.receive().payload, b"hello")


def _reload_mapping(trial: Trial) -> None:
    with trial.node.connect() as witness:
        _reload(trial, dataclasses.replace(trial.settings, map_to=witness.listen()))
        expect("mapped message", witness.request(shapes.MAPPED, b"hello").payload, b"hello")


def _remove_large(trial: Trial, *, action: Callable[[Crowd], None]) -> None:
    with trial.removing(trial.shape.large):
        trial.measure(lambda: action(trial.crowd))
    trial.expect_connections()


def _close_all(trial: Trial) -> None:
    with trial.removing(count_subscriptions(trial.crowd.members)):
        trial.measure(trial.crowd.close_all)
    trial.expect_connections()
    expect("leafnodes", trial.node.read("/varz").leafnodes, 0)


def _start(trial: Trial) -> None:
    def start_and_log_in() -> bytes:
        trial.node.server.start(trial.node.timeout_s)
        with trial.node.connect(f"u{trial.shape.accounts - 1}") as client:
            return client.request(client.reply, b"hello").payload

    trial.node.server.kill()
    trial.crowd.reset()
    expect("message in the last account", trial.measure(start_and_log_in), b"hello")


EVENTS: Sequence[Event] = (
    Event(name="varz", run=_varz),
    Event(name="connz", run=functools.partial(_connz, query="")),
    Event(name="connz-sorted", run=functools.partial(_connz, query="sort=subs")),
    Event(name="connz-subs", run=functools.partial(_connz, query="subs=1")),
    Event(name="subsz", run=functools.partial(_subsz, query="")),
    Event(name="subsz-subs", run=functools.partial(_subsz, query="subs=1")),
    Event(name="subsz-test", run=functools.partial(_subsz, query="subs=1&test=s.c0.0")),
    Event(name="accountz", run=_accountz),
    Event(name="accstatz", run=_accstatz),
    Event(name="healthz", run=_healthz),
    Event(name="denied-publishes", run=_deny_publishes),
    Event(name="route-joins", run=functools.partial(_join, kind="route")),
    Event(name="route-ends", run=functools.partial(_end, kind="route")),
    Event(name="leafnode-joins", run=functools.partial(_join, kind="leafnode")),
    Event(name="leafnode-ends", run=functools.partial(_end, kind="leafnode")),
    Event(name="routez", run=_routez),
    Event(name="leafz", run=_leafz),
    Event(name="reload-unchanged", run=lambda trial: _reload(trial, trial.settings)),
    Event(name="reload-user", run=_reload_user),
    Event(name="reload-import", run=_reload_import),
    Event(name="reload-mapping", run=_reload_mapping),
    # A gateway leaves its interest behind on the leafnodes of nats-server.
    Event(name="gateway-joins", run=functools.partial(_join, kind="gateway"), uses_up=True),
    Event(name="gateway-ends", run=functools.partial(_end, kind="gateway"), uses_up=True),
    *(
        Event(
            name=f"large-client-{verb}",
            run=functools.partial(_remove_large, action=action),
            applies=lambda shape: shape.large > 0,
            uses_up=True,
        )
        for verb, action in (("unsubscribes", Crowd.unsubscribe_large), ("closes", Crowd.close_large))
    ),
    Event(name="all-close", run=_close_all, uses_up=True),
    Event(name=START, run=_start, applies=lambda shape: shape.is_configured, uses_up=True),
)
