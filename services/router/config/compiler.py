"""Compile the options into a `RouterConfig`: auth directory, INFO templates and limits.

`ports` holds the bound listener ports, which differ from the options when the OS chooses them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec.structs import replace

from natsfleet.router.accounts.domains import domain_mappings
from natsfleet.router.accounts.imports import NO_IMPORTS, ResolvedServiceImport, imports_by_account
from natsfleet.router.auth.directory import AuthDirectory, ListenerKind, compile_directory_in_steps
from natsfleet.router.config.advertise import advertised_address, connect_urls, local_urls
from natsfleet.router.config.tracing import traces_by_account
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.info import InfoTemplate, ServerInfo
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, restricted_accounts, stamped_accounts
from natsfleet.shared.cluster.advertised import STANDALONE, AdvertisedCluster, configured_cluster
from natsfleet.shared.config.jwt.account_changes import AccountChanges, AccountTable
from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.options.node import Options, needs_resolver_role
from natsfleet.shared.engine.native import Mappings
from natsfleet.shared.engine.rules import compile_mappings
from natsfleet.shared.net.listeners import WILDCARDS
from natsfleet.shared.process.role_plan import LEAF_LISTENER, NATS_LISTENER, WEBSOCKET_LISTENER, Identity
from natsfleet.shared.process.steps import Steps, map_in_steps, run_at_once
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION

if TYPE_CHECKING:
    from natsfleet.shared.config.options.cluster import ClusterOptions, GatewayOptions
    from natsfleet.shared.config.options.tls import TlsOptions

RESPONSE_TIMEOUT_NS: Final = 120_000_000_000
_CONSUMER_CALLS: Final = ("CREATE", "DURABLE", "NAMES", "LIST", "INFO", "DELETE", "PAUSE", "UNPIN", "LEADER", "PEER")
_SUBJECTS: Final = ("$JS.API.INFO", "$JS.API.STREAM.>", *(f"$JS.API.CONSUMER.{call}.>" for call in _CONSUMER_CALLS))
"""Pulls, consumer resets and direct gets are served in the client's own account."""
_T = TypeVar("_T")
JETSTREAM_API_LEVEL: Final = 5
_GENERATED_NAME_CHARS: Final = 22


def with_api_forwarding(config: RouterConfig, *, cluster: str) -> RouterConfig:
    """Return `config` with the forwarding imports added to every non-system account.

    nats-server subscribes to them only in the system account.
    """
    system = config.directory.system_account
    if system is None:
        return config
    services = tuple(
        ResolvedServiceImport(system, subject, subject, False, RESPONSE_TIMEOUT_NS, False) for subject in _SUBJECTS
    )
    imports = dict(config.imports)
    for name in config.directory.accounts.keys() - {system}:
        existing = imports.get(name, NO_IMPORTS)
        imports[name] = replace(existing, services=existing.services + services, cluster=cluster)
    return replace(config, imports=imports)


def with_account_changes(
    config: RouterConfig, changes: AccountChanges, *, table: AccountTable, compile: Callable[[Options], RouterConfig]
) -> RouterConfig:
    """Return `config` with `changes`, which `table` must already have. `compile` may raise ValueError."""
    names, directory = changes.names, config.directory
    referenced = {imported.account for account in changes.accounts for imported in account.service_imports}
    others = filter(None, map(table.by_name.get, referenced.union([table.options.system_account]).difference(names)))
    exporters = (replace(account, stream_imports=(), service_imports=()) for account in others)
    compiled = compile(replace(table.options, accounts=(*changes.accounts, *exporters)))
    assert isinstance(directory.accounts, MappingProxyType), "its `copy` is many times faster than `dict`"
    accounts = _updated(directory.accounts.copy(), names, compiled.directory.accounts)
    return replace(
        config,
        directory=replace(directory, accounts=MappingProxyType(accounts)),
        mappings=_updated(dict(config.mappings), names, compiled.mappings),
        imports=_updated(dict(config.imports), names, compiled.imports),
        traces=_updated(dict(config.traces), names, compiled.traces),
        restricted_accounts=config.restricted_accounts.difference(names) | compiled.restricted_accounts,
        stamped_accounts=config.stamped_accounts.difference(names) | compiled.stamped_accounts,
    )


def _updated(values: dict[str, _T], names: Iterable[str], source: Mapping[str, _T]) -> dict[str, _T]:
    """Make `values` agree with `source` for these names, and return it."""
    for name in names:
        if (value := source.get(name)) is None:
            values.pop(name, None)
        else:
            values[name] = value
    return values


def engine_accepts_clients(options: Options) -> bool:
    """Return whether the client listener needs no TLS or PROXY handshake, so that the engine can accept directly."""
    return options.tls is None and not options.proxy_protocol


def accepts_during_startup(options: Options) -> bool:
    """Return whether the engine may send INFO to clients before the router has fully started.

    Configured routes are dialed first, so that the initial INFO lists the peers and a server that responds is already
    known to its cluster. Standalone JetStream also starts first.
    """
    cluster = enabled_cluster(options)
    has_routes = cluster is not None and bool(cluster.routes)
    return (
        engine_accepts_clients(options)
        and not has_routes
        and options.fleet.routers == 1
        and not waits_for_jetstream(options)
    )


def waits_for_jetstream(options: Options) -> bool:
    """Return whether clients wait for streams to open.

    They do not in a cluster, where opening may depend on other nodes.
    """
    return options.jetstream is not None and enabled_cluster(options) is None


def compile_router_config(
    options: Options,
    *,
    identity: Identity,
    ports: Mapping[str, int],
    synthetic_secret: str,
    git_commit: str,
    advertised: AdvertisedCluster = STANDALONE,
) -> RouterConfig:
    """Compile the options. Raise AuthConfigError or ValueError if they are invalid."""
    steps = compile_router_config_in_steps(
        options,
        identity=identity,
        ports=ports,
        synthetic_secret=synthetic_secret,
        git_commit=git_commit,
        advertised=advertised,
    )
    return run_at_once(steps)


def compile_router_config_in_steps(
    options: Options,
    *,
    identity: Identity,
    ports: Mapping[str, int],
    synthetic_secret: str,
    git_commit: str,
    advertised: AdvertisedCluster,
) -> Steps[RouterConfig]:
    """Like `compile_router_config`."""
    directory = yield from compile_directory_in_steps(options, synthetic_secret=synthetic_secret)
    intervals = {ListenerKind.CLIENT: options.ping_interval_ns, ListenerKind.MQTT: 0}
    websocket = options.websocket
    if websocket is not None and websocket.port:
        intervals[ListenerKind.WEBSOCKET] = websocket.ping_interval_ns or options.ping_interval_ns
    return RouterConfig(
        directory=directory,
        templates=info_templates(
            options, directory, identity=identity, ports=ports, git_commit=git_commit, advertised=advertised
        ),
        ping_interval_ns=intervals,
        max_connections=options.max_connections,
        mappings=(yield from _mappings(options, cluster=advertised.name)),
        imports=(yield from imports_by_account(options)),
        traces=traces_by_account(options),
        restricted_accounts=restricted_accounts(options),
        stamped_accounts=stamped_accounts(options),
        server_name=identity.server_name,
    )


def info_templates(
    options: Options,
    directory: AuthDirectory,
    *,
    identity: Identity,
    ports: Mapping[str, int],
    git_commit: str,
    advertised: AdvertisedCluster,
) -> dict[ListenerKind, InfoTemplate]:
    """Build the INFO template for each listener."""

    def template(
        listener: ListenerKind,
        *,
        host: str,
        port: int,
        tls: TlsOptions | None,
        tls_optional: bool,
        urls: tuple[str, ...],
    ) -> InfoTemplate:
        policy = directory.listeners[listener]
        verify = tls is not None and (tls.verify or tls.verify_and_map)
        return InfoTemplate(
            ServerInfo(
                server_id=identity.server_id,
                server_name=identity.server_name,
                version=COMPATIBLE_RELEASE,
                go=f"{PRODUCT} {PRODUCT_VERSION}",
                host=host,
                port=port,
                max_payload_bytes=directory.max_payload_bytes,
                xkey=identity.xkey,
                git_commit=git_commit,
                headers=directory.headers_supported,
                auth_advertised=policy.auth_advertised,
                auth_required=directory.auth_required if listener is ListenerKind.CLIENT else policy.auth_required,
                tls_required=tls is not None and not tls_optional,
                tls_verify=verify,
                tls_available=tls is not None and tls_optional,
                api_level=JETSTREAM_API_LEVEL,
                jetstream=options.jetstream is not None,
                domain=options.jetstream.domain if options.jetstream is not None else "",
                cluster=advertised.name,
                connect_urls=urls,
            )
        )

    host, port = advertised_address(
        host=options.host, port=ports.get(NATS_LISTENER, options.port), advertise=options.client_advertise
    )
    urls = () if advertised.urls is None else client_urls(options, ports)
    templates = {
        ListenerKind.CLIENT: template(
            ListenerKind.CLIENT,
            host=host,
            port=port,
            tls=options.tls,
            tls_optional=options.allow_non_tls,
            urls=connect_urls(local=() if advertised.lame_duck else urls, learned=advertised.urls),
        )
    }
    websocket = options.websocket
    if websocket is not None and websocket.port:
        tls = None if websocket.no_tls else websocket.tls
        urls = () if advertised.ws_urls is None else websocket_urls(options, ports)
        templates[ListenerKind.WEBSOCKET] = template(
            ListenerKind.WEBSOCKET,
            host=websocket.host,
            port=ports.get(WEBSOCKET_LISTENER, websocket.port),
            tls=tls,
            tls_optional=False,
            urls=connect_urls(local=() if advertised.lame_duck else urls, learned=advertised.ws_urls),
        )
    return templates


def enabled_mqtt(options: Options) -> MqttOptions | None:
    """Return the MQTT options, or None if MQTT is disabled."""
    return options.mqtt if options.mqtt is not None and options.mqtt.port != 0 else None


def enabled_cluster(options: Options) -> ClusterOptions | None:
    """Return the cluster options, or None if clustering is disabled."""
    return options.cluster if options.cluster is not None and options.cluster.port != 0 else None


def may_have_peers(options: Options) -> bool:
    """Return whether there may be server connections or role links, which refer to accounts by name."""
    blocks = (enabled_cluster(options), enabled_gateway(options), options.leafnodes, options.jetstream)
    return any(block is not None for block in blocks) or options.fleet.routers > 1 or needs_resolver_role(options)


def enabled_gateway(options: Options) -> GatewayOptions | None:
    """Return the gateway options, or None if gateways are disabled."""
    return options.gateway if options.gateway is not None and options.gateway.port != 0 else None


def has_cluster_name(options: Options) -> bool:
    """Return whether the cluster or gateway block sets a name."""
    return any(block is not None and block.name for block in (enabled_cluster(options), enabled_gateway(options)))


def cluster_name(options: Options, identity: Identity) -> str:
    """Return the configured cluster name, or a unique one derived from the server ID."""
    named = (block.name for block in (enabled_cluster(options), enabled_gateway(options)) if block is not None)
    return next(filter(None, named), "") or identity.server_id[-_GENERATED_NAME_CHARS:]


def initial_advertised_cluster(options: Options, identity: Identity) -> AdvertisedCluster:
    """Return the cluster details to advertise before any route connects."""
    if configured_cluster(options) is None and enabled_gateway(options) is None:
        return STANDALONE
    return AdvertisedCluster(name=cluster_name(options, identity))


def client_urls(options: Options, ports: Mapping[str, int]) -> tuple[str, ...]:
    """Return this server's client URLs."""
    port = ports.get(NATS_LISTENER, options.port)
    return listener_urls(host=options.host, port=port, advertise=options.client_advertise)


def websocket_urls(options: Options, ports: Mapping[str, int]) -> tuple[str, ...]:
    """Return this server's WebSocket URLs."""
    websocket = options.websocket
    if websocket is None or not websocket.port:
        return ()
    port = ports.get(WEBSOCKET_LISTENER, websocket.port)
    return listener_urls(host=websocket.host, port=port, advertise=websocket.advertise)


def leafnode_urls(options: Options, ports: Mapping[str, int]) -> tuple[str, ...]:
    """Return the leafnode URLs that this server advertises, excluding WebSocket."""
    leafnodes = options.leafnodes
    if leafnodes is None or not leafnodes.port or leafnodes.no_advertise:
        return ()
    port = ports.get(LEAF_LISTENER, leafnodes.port)
    return listener_urls(host=leafnodes.host, port=port, advertise=leafnodes.advertise)


def advertises_leafnodes(options: Options) -> bool:
    """Return whether leafnodes may learn of other addresses than the one that they have dialed."""
    return options.leafnodes is not None and not options.leafnodes.no_advertise


def listener_urls(*, host: str, port: int, advertise: str) -> tuple[str, ...]:
    """Return the addresses at which other hosts reach a listener."""
    addresses: list[str] = []
    if host in WILDCARDS and not advertise:
        # Lazy import: only needed when bound to a wildcard address.
        from natsfleet.shared.linux.interfaces import local_hosts

        addresses = local_hosts()
    return local_urls(host=host or "0.0.0.0", port=port, advertise=advertise, interface_addresses=addresses)


def _mappings(options: Options, *, cluster: str) -> Steps[dict[str, Mappings | None]]:
    """Compile subject mappings by account. Top-level mappings belong to the global account."""
    by_account = {GLOBAL_ACCOUNT: options.mappings} | {account.name: account.mappings for account in options.accounts}
    for_domain = domain_mappings(options)
    compile_once = cache(partial(compile_mappings, cluster=cluster))  # A domain gives all accounts the same mappings.
    compiled = yield from map_in_steps(lambda name: compile_once(by_account[name] + for_domain(name)), list(by_account))
    return dict(zip(by_account, compiled, strict=True))
