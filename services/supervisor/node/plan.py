"""Derive from the options which roles to start and which addresses to listen on.

A role with `needs` is started only if the options enable at least one of those features.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config.options.node import HttpApiOptions, Options, needs_resolver_role
from natsfleet.shared.net.listeners import DEFAULT_LISTEN_OPTIONS, ListenOptions
from natsfleet.shared.process.role_plan import (
    ACCOUNT_SERVER_LISTENER,
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    HTTP_API_LISTENER,
    LEAF_LISTENER,
    MONITORING_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    PROFILE_LISTENER,
    ROUTER_ROLE,
    WEBSOCKET_LISTENER,
)
from natsfleet.supervisor.node.roles import JETSTREAM, OTLP, RESOLVER, ROLES, RoleSpec

UP_HTTP_PORT: Final = 8222
UP_DATA_DIR: Final = "data"
UP_DEFAULTS: Final = Options(host="127.0.0.1", http_host="127.0.0.1")
"""`natsfleet up` needs no credentials, so each of its ports stays on loopback until it is given another address."""


class PlanError(Exception):
    """The options are inconsistent. The message matches nats-server's `[FTL]` line."""


class ListenerSpec(Struct, frozen=True, kw_only=True):
    """An address to bind before the roles start. A `port` of -1 picks a free port.

    `listen_options` shares the port if the node has several routers, and defers `listen` if routes must connect before
    clients.
    """

    name: str
    host: str
    port: int
    scheme: str
    listen_options: ListenOptions = DEFAULT_LISTEN_OPTIONS

    def format_error(self, reason: str) -> str:
        """Return the `[FTL]` message for a failure to listen on this address."""
        match self.name:
            case "monitoring":
                return f"Can't start monitoring: can't listen to the monitor port: {reason}"
            case "profile":
                return f"error starting profiler: {reason}"
            case "account_server":
                return f"Can't start the account server: {reason}"
            case "http_api":
                return f"Can't start the HTTP API: {reason}"
            case "websocket":
                return f"Unable to listen for websocket connections: {reason}"
            case "mqtt":
                return f"Unable to listen for MQTT connections: {reason}"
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
    """The roles to start and the listeners to open, both in startup order."""

    roles: tuple[RoleSpec, ...]
    listeners: tuple[ListenerSpec, ...]


def plan_node(options: Options, *, roles: tuple[RoleSpec, ...] = ROLES) -> NodePlan:
    """Select from `roles` and plan the listeners according to the options. Raises PlanError."""
    listeners = _plan_listeners(options)
    names = {listener.name for listener in listeners}
    names |= {JETSTREAM} if options.jetstream is not None else set()
    names |= {RESOLVER} if needs_resolver_role(options) else set()
    names |= {OTLP} if options.fleet.otlp is not None else set()
    started = tuple(
        instance
        for role in roles
        if not role.needs or not names.isdisjoint(role.needs)
        for instance in _expand_instances(role, options)
    )
    if not started:
        requirements = ", ".join(f"{role.name} (needs {_describe_requirement(role)})" for role in roles)
        raise PlanError(f"Nothing to run: {requirements}")
    served = {name for role in started for name in role.listeners}
    return NodePlan(roles=started, listeners=tuple(listener for listener in listeners if listener.name in served))


def _describe_requirement(role: RoleSpec) -> str:
    return {
        JETSTREAM: "JetStream",
        RESOLVER: "operator mode with a system account",
        HTTP_API_LISTENER: "fleet { http_api }",
    }.get(role.needs[0], f"a {role.needs[0]} port")


def _expand_instances(role: RoleSpec, options: Options) -> tuple[RoleSpec, ...]:
    """Return one spec per process: `fleet.routers` for the router, otherwise one.

    Additional routers serve only clients.
    """
    if role.number == 0:
        return (role,)
    # Leafnodes may connect to the WebSocket port, and only the first router accepts them.
    accepts_leafnodes = options.leafnodes is not None and options.leafnodes.port != 0
    shared = (NATS_LISTENER, MQTT_LISTENER, *(() if accepts_leafnodes else (WEBSOCKET_LISTENER,)))
    additional = (
        replace(role, name=f"{role.name}-{number}", comm=f"{role.comm}-{number}", listeners=shared, number=number)
        for number in range(2, options.fleet.routers + 1)
    )
    return (role, *additional)


def options_for_up(options: Options) -> Options:
    """Apply the defaults of `natsfleet up`: monitoring on port 8222 with the console's login, data in ./data, JetStream.

    JetStream stays off if it is explicitly disabled, or if the node joins other servers, whose JetStream it would
    affect. The HTTP API is offered only with the default monitoring port, because a second node on a host has another.
    """
    monitored = options.http_port != 0 or options.https_port != 0
    fleet = options.fleet if options.fleet.data_dir else replace(options.fleet, data_dir=UP_DATA_DIR)
    if fleet.console.login is None:
        fleet = replace(fleet, console=replace(fleet.console, login=True))
    if fleet.http_api is None and not monitored:
        fleet = replace(fleet, http_api=HttpApiOptions())
    is_standalone = options.cluster is None and options.gateway is None and options.leafnodes is None
    if options.jetstream is None and is_standalone and not options.jetstream_disabled:
        from natsfleet.shared.config.options.jetstream import JetStreamOptions

        options = replace(options, jetstream=JetStreamOptions(), store_dir=options.store_dir or fleet.data_dir)
    return replace(options, http_port=options.http_port if monitored else UP_HTTP_PORT, fleet=fleet)


def options_for_role(options: Options, *, role: str) -> Options:
    """Adapt the options for a separately started role.

    Roles other than the router append their name to the pid and log file paths.
    """
    if role == ROUTER_ROLE:
        return options
    log = replace(options.log, log_file=options.log.log_file and f"{options.log.log_file}.{role}")
    return replace(options, pid_file=options.pid_file and f"{options.pid_file}.{role}", log=log)


def client_listen_options(options: Options) -> ListenOptions:
    """Return the socket options for client listeners.

    As in nats-server, configured routes are dialed before clients are accepted.
    """
    cluster = options.cluster
    defer_listen = cluster is not None and cluster.port != 0 and bool(cluster.routes)
    return ListenOptions(reuse_port=options.fleet.routers > 1, deferred=defer_listen)


def _profiling_host(options: Options) -> str:
    """The profiling port has no login, so it stays on loopback if the clients or the monitoring port need one."""
    # Imported lazily, because few nodes have that port.
    from natsfleet.shared.config.summary import authenticates_clients
    from natsfleet.shared.role_link.console import is_loopback

    has_login = authenticates_clients(options) or options.fleet.console.require_login
    return "127.0.0.1" if has_login and not is_loopback(options.host) else options.host


def _plan_listeners(options: Options) -> list[ListenerSpec]:
    if options.http_port != 0 and options.https_port != 0:
        ports = f"HTTP ({options.http_port}) and HTTPs ({options.https_port})"
        raise PlanError(f"Can't start monitoring: can't specify both {ports} ports")
    if options.https_port != 0 and options.tls is None:
        raise PlanError("Can't start monitoring: TLS cert and key required for HTTPS")
    listeners, for_clients = [], client_listen_options(options)

    def add(name: str, host: str, port: int, scheme: str, listen: ListenOptions = DEFAULT_LISTEN_OPTIONS) -> None:
        listeners.append(ListenerSpec(name=name, host=host, port=port, scheme=scheme, listen_options=listen))

    if options.http_port != 0 or options.https_port != 0:
        scheme = "http" if options.http_port != 0 else "https"
        add(MONITORING_LISTENER, options.http_host or options.host, options.http_port or options.https_port, scheme)
    if options.profiling_port != 0:
        add(PROFILE_LISTENER, _profiling_host(options), options.profiling_port, "http")
    if (accounts := options.fleet.account_server) is not None:
        add(ACCOUNT_SERVER_LISTENER, accounts.host, accounts.port, "http" if accounts.tls is None else "https")
    if (api := options.fleet.http_api) is not None and api.port != 0:
        add(HTTP_API_LISTENER, api.host, api.port, "http" if api.tls is None else "https")
    if (websocket := options.websocket) is not None and websocket.port != 0:
        add(WEBSOCKET_LISTENER, websocket.host, websocket.port, "ws" if websocket.tls is None else "wss", for_clients)
    if (mqtt := options.mqtt) is not None and mqtt.port != 0:
        add(MQTT_LISTENER, mqtt.host, mqtt.port, "mqtt" if mqtt.tls is None else "tls", for_clients)
    for name, block in (
        (CLUSTER_LISTENER, options.cluster),
        (GATEWAY_LISTENER, options.gateway),
        (LEAF_LISTENER, options.leafnodes),
    ):
        if block is not None and block.port != 0:
            add(name, block.host, block.port, "nats")
    add(NATS_LISTENER, options.host, options.port, "nats" if options.tls is None else "tls", for_clients)
    return listeners
