"""Top-level node options, logging options, feature flags and the `fleet` block."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from msgspec import Struct

from services.shared.config.options.authorization import AuthorizationOptions
from services.shared.config.options.operators import OperatorOptions
from services.shared.config.units import SECOND
from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.accounts import AccountOptions, SubjectMapping
    from services.shared.config.options.authorization import ProxiesOptions
    from services.shared.config.options.cluster import ClusterOptions, GatewayOptions
    from services.shared.config.options.declarations import EdgeOptions, StreamDeclaration
    from services.shared.config.options.issuers import IssuerOptions
    from services.shared.config.options.jetstream import JetStreamOptions
    from services.shared.config.options.leafnodes import LeafnodesOptions
    from services.shared.config.options.listeners import MqttOptions, WebsocketOptions
    from services.shared.config.options.operators import AccountServerOptions
    from services.shared.config.options.tls import OcspCacheOptions, OcspOptions, TlsOptions

METRICS_OBJECTS_MAX: Final = 256


class FeatureFlags(Struct, frozen=True, kw_only=True):
    """Flags that add the domain and account to subjects, so that permissions can tell them apart.

    `js_ack_fc_v2` covers ack and flow control subjects, and `js_api_reply_v2` the inboxes of mirrors and sources.
    """

    js_ack_fc_v2: bool = False
    js_api_reply_v2: bool = False


class LogOptions(Struct, frozen=True, kw_only=True):
    """Log destinations and levels."""

    debug: bool = False
    trace: bool = False
    trace_verbose: bool = False
    trace_headers: bool = False
    logtime: bool = True
    logtime_utc: bool = False
    log_file: str = ""
    log_size_limit_bytes: int = 0
    log_max_num: int = 0
    syslog: bool = False
    remote_syslog: str = ""
    max_traced_msg_len: int = 0


class LinkAddress(Struct, frozen=True, kw_only=True):
    """A Unix socket at `path` (abstract if that starts with `@`), or else a TCP address."""

    path: str = ""
    host: str = ""
    port: int = 0

    def __str__(self) -> str:
        return f"unix:{self.path}" if self.path else f"{self.host}:{self.port}"


class RoleLinkOptions(Struct, frozen=True, kw_only=True):
    """How separately started roles reach the router. It listens on `listen` if that is set, otherwise on `address`."""

    address: LinkAddress | None = None
    """Where separately started roles reach the router: `"HOST:PORT"` or `"unix:PATH"`. Without it, they use an
    abstract Unix socket."""
    listen: LinkAddress | None = None
    """Where the router listens for them, if not at `address`."""
    token: str = ""
    """A secret of at least `TOKEN_CHARS_MIN` characters, required over TCP or between different users."""

    __repr__ = repr_without("token")


class DomainOptions(Struct, frozen=True, kw_only=True):
    """The JetStream domain settings that also apply while JetStream is disabled."""

    name: str = ""
    extension_hint: str = ""
    """`will_extend`, `no_extend` or empty."""


class ConsoleOptions(Struct, frozen=True, kw_only=True):
    """`fleet { console { ... } }`."""

    login: bool | None = None
    """Offers the [console's login](docs/howto/console.md#log-in) over HTTPS and from loopback. If it is not set,
    only `up` offers the login."""
    server: str = ""
    """A URL with the name in the client port's certificate, so that a [separate
    monitor](docs/howto/expose-the-console.md#containers-and-separate-roles) can verify it."""
    ca_file: str = ""
    """The CA with which a separate monitor verifies the client port's certificate."""
    trusted_proxies: tuple[str, ...] = ()
    """The addresses or networks of the [reverse proxies](docs/howto/expose-the-console.md#behind-nginx) whose
    `X-Forwarded-For` and `X-Forwarded-Proto` headers count."""
    require_login: bool = False
    """[Names and statistics need a login](docs/howto/expose-the-console.md#require-a-login) too. It turns `login`
    on."""
    scrapers: tuple[str, ...] = ()
    """The addresses or networks that may read the monitoring endpoints in spite of `require_login`."""
    scrape_token: str = ""
    """A bearer token with which Prometheus may read them, from any address."""

    __repr__ = repr_without("scrape_token")


BackupGrant: TypeAlias = Literal["none", "read", "restore"]


class OtlpOptions(Struct, frozen=True, kw_only=True):
    """The `otlp` block: where the monitor sends spans, and for which percentage of the sampled messages."""

    endpoint: str = ""
    """The URL of the collector to which the monitor [exports
    spans](docs/howto/observe.md#export-spans-to-opentelemetry)."""
    sampling: int = 100
    """The percentage of the sampled messages whose spans it exports."""
    headers: Mapping[str, str] = MappingProxyType({})
    """HTTP headers for the collector."""
    ca_file: str = ""
    """The CA of the collector's certificate."""

    __repr__ = repr_without("headers")


class FleetOptions(Struct, frozen=True, kw_only=True):
    """natsfleet's own block, `fleet { ... }`."""

    routers: int = 1
    """Router processes that share the client port, up to `ROUTERS_MAX`. The server's `max_connections` applies to
    each, and account limits to all together. A node with several cannot have a `gateway` block."""
    pending_bytes_max: int = 0
    """Limit on all outbound buffers; 0 means a quarter of the memory. A router that reaches its share closes the
    connections whose backlog is at least the average, as slow consumers."""
    index_cache_bytes: int = 0
    """Limit on the [loaded indexes](docs/howto/containers.md#memory) of all file streams; 0 means a thirty-second of
    the memory, up to 64 MiB."""
    engine_threads: int = 0
    """Threads per router, up to `ENGINE_THREADS_MAX`. One forwards and the rest do socket I/O. 0 means two, or one
    with fewer than two CPUs per router."""
    stream_workers: int = 0
    """Threads that store and deliver the messages of different streams, up to `ENGINE_THREADS_MAX`. 0 means half of
    the usable cores or of the cgroup's quota, whichever is less, from 1 to 8."""
    long_step_ns: int = SECOND // 4
    """A step of a shared thread that uses this much CPU time is [logged and
    counted](docs/howto/observe.md#long-steps)."""
    data_dir: str = ""
    """Holds the readiness files in `run/`, which otherwise go under `TMPDIR`. With `up`, it defaults to `./data`.
    It is the default `store_dir`, unless only `TMPDIR` has a store: that one is used, with a warning, until you move it."""
    role_link: RoleLinkOptions = RoleLinkOptions()
    client_token: str = ""
    """Like `authorization { token }`, but allows a [system user with an nkey](docs/howto/secure.md#without-compose).
    It cannot be combined with `authorization`, `no_auth_user` or an operator, and overrides `--auth` with a warning."""
    issuers: tuple[IssuerOptions, ...] = ()
    """The [identity providers](docs/howto/identity-provider.md#issuers) whose tokens log in, and the rules for them."""
    auto_finalize: bool = False
    """Switches to the newest [stored format](docs/formats.md) once all nodes can read it, which rules out a
    rollback. It needs no system user."""
    reload_certificates: bool = False
    """Applies the files of the `tls` blocks [when they change](docs/howto/certificates.md#renew-without-a-restart)."""
    monitor_hub: bool = False
    """Lets a leafnode's monitoring port show the servers behind its hub, if they share the system account."""
    expected_leafnodes: frozenset[str] = frozenset()
    """The server names of the edge sites whose absence is a problem, even if they have never connected."""
    metrics_objects_max: int = METRICS_OBJECTS_MAX
    """How many objects of each kind [have series](docs/metrics.md#the-limit-on-series), besides those in trouble."""
    otlp: OtlpOptions | None = None
    console: ConsoleOptions = ConsoleOptions()
    trust_local_programs: bool = False
    """Lets the monitor [infer that a script of the server's user is
    local](docs/howto/expose-the-console.md#who-can-log-in). A forwarder of that user can pass for such a script."""
    log_format: str = "text"
    """`json` writes each [log line](docs/howto/observe.md#logs) as an object."""
    account_server: AccountServerOptions | None = None
    """An [HTTP listener](docs/howto/run-with-operators.md#serve-accounts-over-http) for account JWTs, with the API
    of nats-account-server."""
    restrict_reads: frozenset[str] = frozenset()
    """The accounts whose [stream reads obey subscribe permissions](docs/howto/restrict-stream-reads.md): names, or
    public keys in operator mode."""
    stamp_publishers: frozenset[str] = frozenset()
    """The accounts whose messages [name their verified
    publisher](docs/howto/identity-provider.md#know-who-published-a-message): names, or public keys in operator mode."""
    backup_grant: BackupGrant = "none"
    """`read` lets the system account [back up all
    accounts](docs/howto/back-up-and-restore.md#back-up-all-accounts-to-s3-encrypted), and `restore` also lets it
    restore them."""
    backup_interval_ns: int = 0
    """How often [backups are expected](docs/howto/back-up-and-restore.md#watch-the-backups)."""
    stream_sync_intervals: bool = True
    """Lets streams [acknowledge before the fsync](docs/howto/choose-guarantees.md), with `persist_mode: async` or
    their metadata."""
    local_reads: bool = False
    """Replicas [answer gets from their own copy](docs/howto/choose-guarantees.md#read-from-the-local-replica),
    unless a stream chooses otherwise."""
    streams: tuple[StreamDeclaration, ...] = ()
    """[Streams](docs/reference.md#declared-streams) that the server creates and updates."""
    buckets: tuple[StreamDeclaration, ...] = ()
    """Key-value buckets that the server creates and updates."""
    edge: EdgeOptions | None = None
    """The streams and rights of [enrolled edge sites](docs/reference.md#edge-sites). `false` withdraws the block of
    an earlier file."""
    template_file: str = ""
    """The included file in which an enrolled site keeps its hub's template. `edge join` sets it. With `""`, the site
    takes no later template."""

    __repr__ = repr_without("client_token")

    @property
    def declarations(self) -> tuple[StreamDeclaration, ...]:
        return self.streams + self.buckets


class Options(Struct, frozen=True, kw_only=True):
    """The complete configuration of a node."""

    host: str = "0.0.0.0"
    port: int = 4222
    client_advertise: str = ""
    server_name: str = ""
    server_tags: tuple[str, ...] = ()
    feature_flags: FeatureFlags = FeatureFlags()
    ignored_options: tuple[str, ...] = ()
    """The warnings for tuning options that have no effect."""
    file_warnings: tuple[str, ...] = ()
    """The warnings for settings that the file replaces, or that may not mean what they seem to."""
    server_metadata: Mapping[str, str] = MappingProxyType({})

    log: LogOptions = LogOptions()
    pid_file: str = ""
    ports_file_dir: str = ""

    http_host: str = ""
    http_port: int = 0
    https_port: int = 0
    http_base_path: str = ""
    profiling_port: int = 0

    max_connections: int = 65_536
    """0 allows no connections (nats-server stores this as -1)."""
    max_subscriptions: int = 0
    max_sub_tokens: int = 0
    max_control_line_bytes: int = 4_096
    max_connect_line_bytes: int = 0
    """0 applies `max_control_line_bytes` to CONNECT too."""
    max_payload_bytes: int = 1_048_576
    max_pending_bytes: int = 67_108_864
    max_closed_clients: int = 10_000
    ping_interval_ns: int = 120 * SECOND
    ping_max: int = 2
    write_deadline_ns: int = 10 * SECOND
    write_timeout: str = "default"
    lame_duck_duration_ns: int = 120 * SECOND
    lame_duck_grace_ns: int = 10 * SECOND
    no_fast_producer_stall: bool = False
    no_header_support: bool = False
    no_sublist_cache: bool = False
    proxy_protocol: bool = False
    connect_error_reports: int = 3_600
    reconnect_error_reports: int = 1
    store_dir: str = ""

    authorization: AuthorizationOptions = AuthorizationOptions()
    no_auth_user: str = ""
    default_sentinel: str = ""
    """The user JWT for connections that present none."""
    accounts: tuple[AccountOptions, ...] = ()
    system_account: str = ""
    no_system_account: bool = False
    operators: OperatorOptions = OperatorOptions()
    mappings: tuple[SubjectMapping, ...] = ()

    tls: TlsOptions | None = None
    tls_from_flags: bool = False
    """TLS was enabled by flags. They do not survive a reload, so the node rejects reloads."""
    allow_non_tls: bool = False
    ocsp: OcspOptions | None = None
    ocsp_cache: OcspCacheOptions | None = None
    websocket: WebsocketOptions | None = None
    mqtt: MqttOptions | None = None
    cluster: ClusterOptions | None = None
    proxies: ProxiesOptions | None = None
    leafnodes: LeafnodesOptions | None = None
    gateway: GatewayOptions | None = None
    jetstream: JetStreamOptions | None = None
    jetstream_disabled: bool = False
    """The configuration or a flag turns JetStream off, as opposed to not mentioning it."""
    js_domain: DomainOptions = DomainOptions()
    default_js_domain: Mapping[str, str] = MappingProxyType({})
    """Default JetStream domain by account. An empty domain lets API requests cross leafnode connections unchanged."""

    fleet: FleetOptions = FleetOptions()

    config_file: str = ""
    config_digest: str = ""

    __repr__ = repr_without("default_sentinel")


def needs_resolver_role(options: Options) -> bool:
    """Return whether accounts can change at runtime. The memory resolver takes updates in the system account."""
    operators = options.operators
    return operators.has_dynamic_resolver or (operators.enabled and bool(options.system_account))


def find_connect_limit(options: Options) -> tuple[str, int]:
    """Return the name and the value of the option that limits a client's CONNECT."""
    if options.max_connect_line_bytes:
        return "max_connect_line", options.max_connect_line_bytes
    return "max_control_line", options.max_control_line_bytes
