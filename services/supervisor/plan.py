"""What a node consists of: the options boiled down to roles to start and addresses to listen on. Pure.

A role that `needs` something is started only when the options ask for one of these things.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from services.shared.config.options.node import Options
from services.shared.runtime.listeners import USUAL, Manner
from services.shared.runtime.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    MONITORING_LISTENER,
    NATS_LISTENER,
    PROFILE_LISTENER,
    ROUTER_ROLE,
    WEBSOCKET_LISTENER,
)
from services.supervisor.roles import JETSTREAM, RESOLVER, ROLES, RoleSpec

UP_HTTP_PORT: Final = 8222
UP_DATA_DIR: Final = "data"


class PlanError(Exception):
    """The options contradict each other; the text is nats-server's `[FTL]` line."""


class ListenerSpec(Struct, frozen=True, kw_only=True):
    """An address to listen on before anything starts. `port` -1 picks a free one.

    `manner` is shared where several routers of the node have a socket each, late where routes come before clients.
    """

    name: str
    host: str
    port: int
    scheme: str
    manner: Manner = USUAL

    def failure(self, reason: str) -> str:
        """The `[FTL]` text when it can't be listened on (operations 4.1)."""
        match self.name:
            case "monitoring":
                return f"Can't start monitoring: can't listen to the monitor port: {reason}"
            case "profile":
                return f"error starting profiler: {reason}"
            case "websocket":
                return f"Unable to listen for websocket connections: {reason}"
            case "cluster":
                return f"Error listening on router port: {max(self.port, 0)} - {reason}"
            case "gateway":
                return f"Error listening on gateway port: {max(self.port, 0)} - {reason}"
            case "leafnodes":
                return f"Error listening on leafnode port: {max(self.port, 0)} - {reason}"
            case _:
                host = f"[{self.host}]" if ":" in self.host else self.host
                return f'Error listening on port: {host}:{max(self.port, 0)}, "{reason}"'


class NodePlan(Struct, frozen=True, kw_only=True):
    """The roles to start, in this order, and what to listen on, in this order."""

    roles: tuple[RoleSpec, ...]
    listeners: tuple[ListenerSpec, ...]


def plan_node(options: Options, *, roles: tuple[RoleSpec, ...] = ROLES) -> NodePlan:
    """The plan of a node with these roles to choose from. Raises PlanError."""
    wanted = _listeners(options)
    names = {listener.name for listener in wanted}
    names |= {JETSTREAM} if options.jetstream is not None else set()
    names |= {RESOLVER} if options.operators.finds_accounts else set()
    started = tuple(
        each for role in roles if not role.needs or not names.isdisjoint(role.needs) for each in _copies(role, options)
    )
    if not started:
        wanting = ", ".join(f"{role.name} (needs {_shown_need(role)})" for role in roles)
        raise PlanError(f"Nothing to run: {wanting}")
    served = {name for role in started for name in role.listeners}
    return NodePlan(roles=started, listeners=tuple(listener for listener in wanted if listener.name in served))


def _shown_need(role: RoleSpec) -> str:
    return {JETSTREAM: "JetStream", RESOLVER: "a resolver with a directory or at a URL"}.get(
        role.needs[0], f"a {role.needs[0]} port"
    )


def _copies(role: RoleSpec, options: Options) -> tuple[RoleSpec, ...]:
    """A role as it is; a router as often as configured. Further routers serve clients only."""
    if role.number == 0:
        return (role,)
    # Leafnodes may connect to the WebSocket port, and only the first router takes them.
    takes_leafs = options.leafnodes is not None and options.leafnodes.port != 0
    shared = (NATS_LISTENER,) if takes_leafs else (NATS_LISTENER, WEBSOCKET_LISTENER)
    more = (
        replace(role, name=f"{role.name}-{number}", comm=f"{role.comm}-{number}", listeners=shared, number=number)
        for number in range(2, options.fleet.routers + 1)
    )
    return (role, *more)


def options_for_up(options: Options) -> Options:
    """The options of `natsfleet up`: those given, else monitoring on 8222, data in ./data, and JetStream.

    JetStream stays off if it is explicitly disabled, or if the node joins other servers, whose JetStream it would affect.
    """
    monitored = options.http_port != 0 or options.https_port != 0
    fleet = options.fleet if options.fleet.data_dir else replace(options.fleet, data_dir=UP_DATA_DIR)
    is_standalone = options.cluster is None and options.gateway is None and options.leafnodes is None
    if options.jetstream is None and is_standalone and not options.jetstream_disabled:
        from services.shared.config.options.jetstream import JetStreamOptions

        options = replace(options, jetstream=JetStreamOptions(), store_dir=options.store_dir or fleet.data_dir)
    return replace(options, http_port=options.http_port if monitored else UP_HTTP_PORT, fleet=fleet)


def options_for_role(options: Options, *, role: str) -> Options:
    """The options of a separately started role. The router keeps the configured pid and log files; the others get their
    own."""
    if role == ROUTER_ROLE:
        return options
    log = replace(options.log, log_file=options.log.log_file and f"{options.log.log_file}.{role}")
    return replace(options, pid_file=options.pid_file and f"{options.pid_file}.{role}", log=log)


def client_manner(options: Options) -> Manner:
    """How clients are listened for. Where routes are configured these are dialled first, as nats-server does."""
    cluster = options.cluster
    late = cluster is not None and cluster.port != 0 and bool(cluster.routes)
    return Manner(shared=options.fleet.routers > 1, late=late)


def _listeners(options: Options) -> list[ListenerSpec]:
    listeners = []
    if options.http_port != 0 and options.https_port != 0:
        ports = f"HTTP ({options.http_port}) and HTTPs ({options.https_port})"
        raise PlanError(f"Can't start monitoring: can't specify both {ports} ports")
    if options.https_port != 0 and options.tls is None:
        raise PlanError("Can't start monitoring: TLS cert and key required for HTTPS")
    if options.http_port != 0 or options.https_port != 0:
        listeners.append(
            ListenerSpec(
                name=MONITORING_LISTENER,
                host=options.http_host or options.host,
                port=options.http_port or options.https_port,
                scheme="http" if options.http_port != 0 else "https",
            )
        )
    if options.profiling_port != 0:
        listeners.append(
            ListenerSpec(name=PROFILE_LISTENER, host=options.host, port=options.profiling_port, scheme="http")
        )
    manner = client_manner(options)
    websocket = options.websocket
    if websocket is not None and websocket.port != 0:
        scheme = "ws" if websocket.tls is None else "wss"
        listeners.append(
            ListenerSpec(
                name=WEBSOCKET_LISTENER, host=websocket.host, port=websocket.port, scheme=scheme, manner=manner
            )
        )
    cluster = options.cluster
    if cluster is not None and cluster.port != 0:
        listeners.append(ListenerSpec(name=CLUSTER_LISTENER, host=cluster.host, port=cluster.port, scheme="nats"))
    gateway = options.gateway
    if gateway is not None and gateway.port != 0:
        listeners.append(ListenerSpec(name=GATEWAY_LISTENER, host=gateway.host, port=gateway.port, scheme="nats"))
    leafnodes = options.leafnodes
    if leafnodes is not None and leafnodes.port != 0:
        listeners.append(ListenerSpec(name=LEAF_LISTENER, host=leafnodes.host, port=leafnodes.port, scheme="nats"))
    scheme = "nats" if options.tls is None else "tls"
    nats = ListenerSpec(name=NATS_LISTENER, host=options.host, port=options.port, scheme=scheme, manner=manner)
    listeners.append(nats)
    return listeners
