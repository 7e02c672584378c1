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
    listen: LinkAddress | None = None
    token: str = ""

    __repr__ = repr_without("token")


class DomainOptions(Struct, frozen=True, kw_only=True):
    """The JetStream domain settings that also apply while JetStream is disabled."""

    name: str = ""
    extension_hint: str = ""
    """`will_extend`, `no_extend` or empty."""


class ConsoleOptions(Struct, frozen=True, kw_only=True):
    """`fleet { console { ... } }`."""

    login: bool | None = None
    """None leaves the choice to the command: only `up` offers the login."""
    server: str = ""
    """A URL with the name in the client port's certificate, for a monitor that must verify its router."""
    ca_file: str = ""
    trusted_proxies: tuple[str, ...] = ()
    """The networks whose `X-Forwarded-For` and `X-Forwarded-Proto` headers count."""
    require_login: bool = False
    """Names and statistics need a login too."""
    scrapers: tuple[str, ...] = ()
    """The networks that may read the monitoring endpoints in spite of `require_login`."""


BackupGrant: TypeAlias = Literal["none", "read", "restore"]


class OtlpOptions(Struct, frozen=True, kw_only=True):
    """The `otlp` block: where the monitor sends spans, and for which percentage of the sampled messages."""

    endpoint: str = ""
    sampling: int = 100
    headers: Mapping[str, str] = MappingProxyType({})
    ca_file: str = ""

    __repr__ = repr_without("headers")


class FleetOptions(Struct, frozen=True, kw_only=True):
    """natsfleet's own block, `fleet { ... }`."""

    routers: int = 1
    """Number of router processes. They share the client port."""
    pending_bytes_max: int = 0
    """Limit on the total size of outbound buffers; 0 means a quarter of the machine's memory."""
    index_cache_bytes: int = 0
    """Limit on the loaded indexes of file streams; 0 means a thirty-second of the machine's memory, up to 64 MiB."""
    engine_threads: int = 0
    """Engine threads per router; 0 means two, or one on a single-CPU machine."""
    stream_workers: int = 0
    """Threads that apply entries and deliver messages; 0 means half of the CPU limit, from 1 to 8."""
    long_step_ns: int = SECOND // 4
    """A step of a shared thread that uses this much CPU time is logged and counted."""
    data_dir: str = ""
    role_link: RoleLinkOptions = RoleLinkOptions()
    client_token: str = ""
    """Like `authorization { token }`, which cannot be combined with a user of the system account."""
    auto_finalize: bool = False
    """Switch to the newest stored format as soon as all nodes can read it."""
    reload_certificates: bool = False
    """Apply the files of the `tls` blocks when they change."""
    monitor_hub: bool = False
    """A leafnode's monitoring port also shows the servers behind its hub connection."""
    expected_leafnodes: frozenset[str] = frozenset()
    """The server names of the edge sites whose absence is a problem, even if they have never connected."""
    metrics_objects_max: int = METRICS_OBJECTS_MAX
    """How many objects of each kind have series in `/metrics`, besides those that are in trouble."""
    otlp: OtlpOptions | None = None
    console: ConsoleOptions = ConsoleOptions()
    trust_local_programs: bool = True
    """The monitor infers from /proc that a request is local. A release that does not know this key ignores it in an
    earlier `fleet` block, whereas in `console` it would ignore that whole block."""
    log_format: str = "text"
    account_server: AccountServerOptions | None = None
    """The resolver's HTTP listener."""
    restrict_reads: frozenset[str] = frozenset()
    """The accounts whose stream reads obey their users' subscribe permissions."""
    backup_grant: BackupGrant = "none"
    """What the system account may do with the streams of all accounts. `restore` includes `read`."""
    backup_interval_ns: int = 0
    """How often each account with streams is expected to be backed up, or 0."""
    stream_sync_intervals: bool = True
    """Streams may choose to acknowledge messages before they are synced."""
    local_reads: bool = False
    """A replica answers gets without asking the others, unless the stream chooses otherwise."""
    streams: tuple[StreamDeclaration, ...] = ()
    buckets: tuple[StreamDeclaration, ...] = ()
    edge: EdgeOptions | None = None
    """Set on a hub that enrols edge sites."""
    template_file: str = ""
    """The included file in which an enrolled site keeps the declarations that its hub sends."""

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
