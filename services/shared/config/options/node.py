"""Top-level node options, logging options, feature flags and the `fleet` block."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeAlias

from msgspec import Struct

from natsfleet.shared.config.options.authorization import AuthorizationOptions
from natsfleet.shared.config.options.fields import Derived, Group, Logged, Option, Reload, Restart
from natsfleet.shared.config.options.operators import OperatorOptions
from natsfleet.shared.config.units import MINUTE, SECOND
from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import AccountOptions, SubjectMapping
    from natsfleet.shared.config.options.authorization import ProxiesOptions
    from natsfleet.shared.config.options.cluster import ClusterOptions, GatewayOptions
    from natsfleet.shared.config.options.declarations import EdgeOptions, StreamDeclaration
    from natsfleet.shared.config.options.issuers import IssuerOptions
    from natsfleet.shared.config.options.jetstream import JetStreamOptions
    from natsfleet.shared.config.options.leafnodes import LeafnodesOptions
    from natsfleet.shared.config.options.listeners import MqttOptions, WebsocketOptions
    from natsfleet.shared.config.options.operators import AccountServerOptions
    from natsfleet.shared.config.options.tiers import TierOptions
    from natsfleet.shared.config.options.tls import OcspCacheOptions, OcspOptions, TlsOptions

METRICS_OBJECTS_MAX: Final = 256


class FeatureFlags(Struct, frozen=True, kw_only=True):
    """Flags that add the domain and account to subjects, so that permissions can tell them apart.

    `js_ack_fc_v2` covers ack and flow control subjects, and `js_api_reply_v2` the inboxes of mirrors and sources.
    """

    js_ack_fc_v2: Annotated[bool, Derived(Restart())] = False
    js_api_reply_v2: Annotated[bool, Derived(Logged())] = False


class LogOptions(Struct, frozen=True, kw_only=True):
    """Log destinations and levels."""

    debug: Annotated[bool, Option("debug", "boolean", Logged())] = False
    trace: Annotated[bool, Option("trace", "boolean", Logged())] = False
    trace_verbose: Annotated[bool, Derived(Logged())] = False
    trace_headers: Annotated[bool, Derived(Logged())] = False
    logtime: Annotated[bool, Option("logtime", "boolean", Logged())] = True
    logtime_utc: Annotated[bool, Option("logtime_utc", "boolean", Logged())] = False
    log_file: Annotated[str, Option("log_file logfile", "string", Logged())] = ""
    log_size_limit_bytes: Annotated[
        int, Option("log_size_limit logfile_size_limit", "integer", Restart("LogSizeLimit"))
    ] = 0
    log_max_num: Annotated[int, Option("log_max_num logfile_max_num", "integer", Restart("LogMaxFiles"))] = 0
    syslog: Annotated[bool, Option("syslog", "boolean", Logged())] = False
    remote_syslog: Annotated[str, Option("remote_syslog", "string", Logged())] = ""
    max_traced_msg_len: Annotated[int, Option("max_traced_msg_len", "integer", Logged())] = 0


class LinkAddress(Struct, frozen=True, kw_only=True):
    """A Unix socket at `path` (abstract if that starts with `@`), or else a TCP address."""

    path: str = ""
    host: str = ""
    port: int = 0

    def __str__(self) -> str:
        return f"unix:{self.path}" if self.path else f"{self.host}:{self.port}"


class RoleLinkOptions(Struct, frozen=True, kw_only=True):
    """How separately started roles reach the router. It listens on `listen` if that is set, otherwise on `address`."""

    address: Annotated[LinkAddress | None, Option("address", "fleet.parse_link_address")] = None
    """Where separately started roles reach the router: `"HOST:PORT"` or `"unix:PATH"`. Without it, they use an
    abstract Unix socket."""
    listen: Annotated[LinkAddress | None, Option("listen", "fleet.parse_link_address")] = None
    """Where the router listens for them, if not at `address`."""
    token: Annotated[str, Option("token", "fleet.parse_link_token")] = ""
    """A secret of at least `TOKEN_CHARS_MIN` characters, required over TCP or between different users."""

    __repr__ = repr_without("token")


class DomainOptions(Struct, frozen=True, kw_only=True):
    """The JetStream domain settings that also apply while JetStream is disabled."""

    name: Annotated[str, Derived(Restart("JetStreamDomain"))] = ""
    extension_hint: Annotated[str, Derived(Restart("JetStreamExtHint"))] = ""
    """`will_extend`, `no_extend` or empty."""


class ConsoleOptions(Struct, frozen=True, kw_only=True):
    """`fleet { console { ... } }`."""

    login: Annotated[bool | None, Option("login", "boolean", Restart())] = None
    """Offers the [console's login](docs/howto/console.md#log-in) over HTTPS and from loopback. If it is not set,
    only `up` offers the login."""
    server: Annotated[str, Option("server", "fleet.parse_console_server", Restart(style="quoted"))] = ""
    """A URL with the name in the client port's certificate, so that a [separate
    monitor](docs/howto/expose-the-console.md#containers-and-separate-roles) can verify it."""
    ca_file: Annotated[str, Option("ca_file", "string", Restart(style="quoted"))] = ""
    """The CA with which a separate monitor verifies the client port's certificate."""
    trusted_proxies: Annotated[tuple[str, ...], Option("trusted_proxies", "fleet.parse_networks", Restart())] = ()
    """The addresses or networks of the [reverse proxies](docs/howto/expose-the-console.md#behind-nginx) whose
    `X-Forwarded-For` and `X-Forwarded-Proto` headers count. The HTTP API takes them too, and the WebSocket port
    takes `X-Forwarded-For`."""
    require_login: Annotated[bool, Option("require_login", "boolean", Restart())] = False
    """[Names and statistics need a login](docs/howto/expose-the-console.md#require-a-login) too. It turns `login`
    on."""
    scrapers: Annotated[tuple[str, ...], Option("scrapers", "fleet.parse_networks", Restart())] = ()
    """The addresses or networks that may read the monitoring endpoints in spite of `require_login`."""
    scrape_token: Annotated[str, Option("scrape_token", "fleet.parse_token", Restart(style="digest"))] = ""
    """A bearer token with which Prometheus may read them, from any address."""
    allowed_origins: Annotated[tuple[str, ...], Option("allowed_origins", "fleet.parse_origins", Restart())] = ()
    """The origins whose [pages may read the HTTP ports](docs/howto/expose-the-console.md#web-pages) besides those on
    loopback, such as `"https://dash.example.com"`, or `"*"` for all."""

    __repr__ = repr_without("scrape_token")


class HttpApiOptions(Struct, frozen=True, kw_only=True):
    """`fleet { http_api { ... } }`. A `port` of -1 picks a free port, and 0 turns the API off."""

    host: Annotated[str, Derived()] = "127.0.0.1"
    port: Annotated[int, Derived()] = 8280
    tls: Annotated["TlsOptions | None", Option("tls", "fleet.parse_http_api_tls")] = None
    allowed_origins: Annotated[tuple[str, ...], Option("allowed_origins", "fleet.parse_origins")] = ()


BackupGrant: TypeAlias = Literal["none", "read", "restore"]


class OtlpOptions(Struct, frozen=True, kw_only=True):
    """The `otlp` block: where the monitor sends spans, and for which percentage of the sampled messages."""

    endpoint: Annotated[str, Option("endpoint", "fleet.parse_otlp_endpoint", Restart(style="quoted"))] = ""
    """The URL of the collector to which the monitor [exports
    spans](docs/howto/trace-messages.md#export-spans-to-opentelemetry)."""
    sampling: Annotated[int, Option("sampling", "fleet.parse_percentage", Restart())] = 100
    """The percentage of the sampled messages whose spans it exports."""
    headers: Annotated[Mapping[str, str], Option("headers", "fleet.parse_http_headers", Restart(style="digest"))] = (
        MappingProxyType({})
    )
    """HTTP headers for the collector."""
    ca_file: Annotated[str, Option("ca_file", "string", Restart(style="quoted"))] = ""
    """The CA of the collector's certificate."""

    __repr__ = repr_without("headers")


class FleetOptions(Struct, frozen=True, kw_only=True):
    """natsfleet's own block, `fleet { ... }`."""

    routers: Annotated[int, Option("routers", "fleet.parse_routers", Restart())] = 1
    """Router processes that share the client port, up to `ROUTERS_MAX`. A node with several cannot have a
    `gateway` block."""
    pending_bytes_max: Annotated[int, Option("pending_bytes_max", "fleet.parse_size_or_automatic", Restart())] = 0
    """Limit on all outbound buffers; 0 means a quarter of the memory. A router that reaches its share closes the
    connections whose backlog is at least the average, as slow consumers."""
    index_cache_bytes: Annotated[int, Option("index_cache_bytes", "fleet.parse_size_or_automatic", Restart())] = 0
    """Limit on the [loaded indexes](docs/concepts/memory.md) of all file streams; 0 means a thirty-second of
    the memory, up to 64 MiB."""
    engine_threads: Annotated[int, Option("engine_threads", "fleet.parse_threads_or_automatic", Restart())] = 0
    """Threads per router, up to `ENGINE_THREADS_MAX`. One forwards and the rest do socket I/O. 0 means two, or one
    with fewer than two CPUs per router."""
    stream_workers: Annotated[int, Option("stream_workers", "fleet.parse_threads_or_automatic", Restart())] = 0
    """Threads that store and deliver the messages of different streams, up to `ENGINE_THREADS_MAX`. 0 means half of
    the usable cores or of the cgroup's quota, whichever is less, from 1 to 8."""
    long_step_ns: Annotated[int, Option("long_step", "fleet.parse_positive_duration", Restart())] = SECOND // 4
    """A step of a shared thread that uses this much CPU time is [logged and
    counted](docs/howto/logs.md#long-steps)."""
    data_dir: Annotated[str, Option("data_dir", "string", Restart())] = ""
    """Holds the readiness files in `run/`, which otherwise go under `TMPDIR`. With `up`, it defaults to `./data`.
    It is the default `store_dir`, unless only the store in `TMPDIR` has had streams: that one is used, with a warning, until
    you move it. If both stores have been in use, JetStream refuses to start."""
    role_link: Annotated[RoleLinkOptions, Option("role_link", "fleet.parse_role_link", Restart(style="hidden"))] = (
        RoleLinkOptions()
    )
    client_token: Annotated[str, Option("client_token", "fleet.parse_token", Reload.SILENT)] = ""
    """Like `authorization { token }`, but allows a [system user with an nkey](docs/howto/secure.md#without-compose).
    It cannot be combined with `authorization`, `no_auth_user` or an operator, and overrides `--auth` with a warning."""
    issuers: Annotated[
        "tuple[IssuerOptions, ...]", Option("issuers", "issuers.parse_issuers", Logged(style="hidden"))
    ] = ()
    """The [identity providers](docs/howto/identity-provider.md#issuers) whose tokens log in, and the rules for them."""
    auto_finalize: Annotated[bool, Option("auto_finalize", "boolean", Restart())] = False
    """Switches to the newest [stored format](docs/formats.md) once all nodes can read it, which rules out a
    rollback. It needs no system user."""
    reload_certificates: Annotated[bool, Option("reload_certificates", "boolean", Reload.SILENT)] = False
    """Applies the files of the `tls` blocks [when they change](docs/howto/certificates.md#renew-without-a-restart)."""
    monitor_hub: Annotated[bool, Option("monitor_hub", "boolean", Reload.SILENT)] = False
    """Lets a leafnode's monitoring port show the servers behind its hub, if they share the system account."""
    expected_leafnodes: Annotated[
        frozenset[str], Option("expected_leafnodes", "fleet.parse_server_names", Reload.SILENT)
    ] = frozenset()
    """The server names of the edge sites whose absence is a problem, even if they have never connected."""
    metrics_objects_max: Annotated[int, Option("metrics_objects_max", "fleet.parse_positive_count", Reload.SILENT)] = (
        METRICS_OBJECTS_MAX
    )
    """How many objects of each kind [have series](docs/reference/metrics.md#the-limit-on-series), besides those
    in trouble."""
    otlp: Annotated[OtlpOptions | None, Option("otlp", "fleet.parse_otlp", Reload.BY_FIELD)] = None
    console: Annotated[ConsoleOptions, Option("console", "fleet.parse_console", Reload.BY_FIELD)] = ConsoleOptions()
    http_api: Annotated[HttpApiOptions | None, Option("http_api", "fleet.parse_http_api", Reload.OWN_RULE)] = None
    """The listener of the [HTTP API](docs/reference/http-api.md#options), with `listen`, `tls` and `allowed_origins`."""
    trust_local_programs: Annotated[bool, Option("trust_local_programs", "boolean", Restart())] = False
    """Lets the monitor and the HTTP API [infer that a script of the server's user is
    local](docs/concepts/console-logins.md). A forwarder of that user can pass for such a script."""
    log_format: Annotated[str, Option("log_format", "fleet.parse_log_format", Restart())] = "text"
    """`json` writes each [log line](docs/howto/logs.md#log-as-json) as an object."""
    account_server: Annotated[
        "AccountServerOptions | None", Option("account_server", "fleet.parse_account_server", Reload.OWN_RULE)
    ] = None
    """An [HTTP listener](docs/howto/account-server.md) for account JWTs, with the API
    of nats-account-server."""
    restrict_reads: Annotated[frozenset[str], Option("restrict_reads", "fleet.parse_names", Reload.SILENT)] = (
        frozenset()
    )
    """The accounts whose [stream reads obey subscribe permissions](docs/howto/restrict-stream-reads.md): names, or
    public keys in operator mode."""
    stamp_publishers: Annotated[frozenset[str], Option("stamp_publishers", "fleet.parse_names", Reload.SILENT)] = (
        frozenset()
    )
    """The accounts whose messages [name their verified
    publisher](docs/howto/stamp-publishers.md): names, or public keys in operator mode."""
    backup_grant: Annotated[BackupGrant, Option("backup_grant", "fleet.parse_backup_grant", Reload.SILENT)] = "none"
    """`read` lets the system account [back up all
    accounts](docs/howto/back-up-and-restore.md#back-up-all-accounts-to-s3-encrypted), and `restore` also lets it
    restore them."""
    backup_interval_ns: Annotated[int, Option("backup_interval", "fleet.parse_positive_duration", Reload.SILENT)] = 0
    """How often [backups are expected](docs/howto/back-up-and-restore.md#watch-the-backups)."""
    stream_sync_intervals: Annotated[bool, Option("stream_sync_intervals", "boolean", Restart())] = True
    """Lets streams [acknowledge before the fsync](docs/howto/choose-guarantees.md), with `persist_mode: async` or
    their metadata."""
    local_reads: Annotated[bool, Option("local_reads", "boolean", Restart())] = False
    """Replicas [answer gets from their own copy](docs/howto/choose-guarantees.md#read-from-the-local-replica),
    unless a stream chooses otherwise."""
    tiers: Annotated["tuple[TierOptions, ...]", Option("tiers", "tiers.parse_tiers", Reload.OWN_RULE)] = ()
    """The buckets and directories that [keep the older messages of streams](docs/reference/tiers.md), by name. A
    reload cannot remove one, or change its `url`."""
    tier_object_bytes: Annotated[int, Option("tier_object_bytes", "tiers.parse_object_size", Reload.SILENT)] = 16 << 20
    """The size of the messages in one object of a tier."""
    tier_upload_delay_ns: Annotated[int, Option("tier_upload_delay", "tiers.parse_delay", Reload.SILENT)] = 10 * MINUTE
    """How long messages that are due for a tier wait for enough others to fill an object."""
    tier_delete_delay_ns: Annotated[int, Option("tier_delete_delay", "tiers.parse_delay", Reload.SILENT)] = MINUTE
    """How long an object that has no messages left is kept for replicas that lag. A secure delete does not wait."""
    tier_stamp_interval_ns: Annotated[
        int, Option("tier_stamp_interval", "tiers.parse_stamp_interval", Reload.SILENT)
    ] = MINUTE
    """How often the cluster renews its stamp in each tier. After a full restart, uploads and deletes wait 1.5 times this."""
    streams: Annotated[
        "tuple[StreamDeclaration, ...]", Option("streams", "declarations.parse_streams", Reload.SILENT)
    ] = ()
    """[Streams](docs/reference/declared-streams.md) that the server creates and updates."""
    buckets: Annotated[
        "tuple[StreamDeclaration, ...]", Option("buckets", "declarations.parse_buckets", Reload.SILENT)
    ] = ()
    """Key-value buckets that the server creates and updates."""
    edge: Annotated["EdgeOptions | None", Option("edge", "fleet.parse_edge_or_false", Reload.SILENT)] = None
    """The streams and rights of [enrolled edge sites](docs/reference/options.md#edge-sites). `false` withdraws the
    block of an earlier file."""
    template_file: Annotated[str, Option("template_file", "string", Reload.SILENT)] = ""
    """The included file in which an enrolled site keeps its hub's template. `edge join` sets it. With `""`, the site
    takes no later template."""

    __repr__ = repr_without("client_token")

    @property
    def declarations(self) -> "tuple[StreamDeclaration, ...]":
        return self.streams + self.buckets


class Options(Struct, frozen=True, kw_only=True):
    """The complete configuration of a node."""

    host: Annotated[str, Option("host net", "string", Restart("Host"))] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer", Restart("Port"))] = 4222
    client_advertise: Annotated[str, Option("client_advertise", "string", Reload.OWN_RULE)] = ""
    server_name: Annotated[str, Option("server_name", "top_level.parse_server_name", Restart("ServerName"))] = ""
    server_tags: Annotated[
        tuple[str, ...], Option("server_tags", "top_level.parse_server_tags", Logged("tags", style="hidden"))
    ] = ()
    feature_flags: Annotated[
        FeatureFlags, Option("feature_flags", "unsupported.parse_feature_flags", Reload.BY_FIELD)
    ] = FeatureFlags()
    ignored_options: Annotated[tuple[str, ...], Derived(Reload.SILENT)] = ()
    """The warnings for tuning options that have no effect."""
    file_warnings: Annotated[tuple[str, ...], Derived(Reload.SILENT)] = ()
    """The warnings for settings that the file replaces, or that may not mean what they seem to."""
    server_metadata: Annotated[
        Mapping[str, str],
        Option("server_metadata", "top_level.parse_server_metadata", Logged("metadata", style="hidden")),
    ] = MappingProxyType({})

    log: Annotated[LogOptions, Group(Reload.BY_FIELD)] = LogOptions()
    pid_file: Annotated[str, Option("pid_file pidfile", "string", Logged())] = ""
    ports_file_dir: Annotated[str, Option("ports_file_dir", "string", Logged())] = ""

    http_host: Annotated[str, Derived(Reload.OWN_RULE)] = ""
    http_port: Annotated[int, Option("http_port monitor_port", "integer", Restart("HTTPPort"))] = 0
    https_port: Annotated[int, Option("https_port", "integer", Restart("HTTPSPort"))] = 0
    http_base_path: Annotated[str, Option("http_base_path", "string", Restart("HTTPBasePath"))] = ""
    profiling_port: Annotated[int, Option("prof_port", "integer", Restart("ProfPort"))] = 0

    max_connections: Annotated[
        int, Option("max_connections max_conn", "top_level.parse_max_connections", Reload.OWN_RULE)
    ] = 65_536
    """0 allows no connections (nats-server stores this as -1)."""
    max_subscriptions: Annotated[int, Option("max_subscriptions max_subs", "integer", Restart("MaxSubs"))] = 0
    max_sub_tokens: Annotated[
        int, Option("max_sub_tokens max_subscription_tokens", "top_level.parse_max_sub_tokens", Restart("MaxSubTokens"))
    ] = 0
    max_control_line_bytes: Annotated[int, Option("max_control_line", "int32", Logged())] = 4_096
    max_connect_line_bytes: Annotated[int, Option("max_connect_line", "int32", Logged())] = 0
    """0 applies `max_control_line_bytes` to CONNECT too."""
    max_payload_bytes: Annotated[int, Option("max_payload", "int32", Logged())] = 1_048_576
    max_pending_bytes: Annotated[int, Option("max_pending", "integer", Restart("MaxPending"))] = 67_108_864
    max_closed_clients: Annotated[int, Option("max_closed_clients", "integer", Restart("MaxClosedClients"))] = 10_000
    ping_interval_ns: Annotated[int, Option("ping_interval", "duration", Logged())] = 120 * SECOND
    ping_max: Annotated[int, Option("ping_max", "integer", Logged())] = 2
    write_deadline_ns: Annotated[int, Option("write_deadline", "duration", Logged())] = 10 * SECOND
    write_timeout: Annotated[str, Option("write_timeout", "write_timeout", Reload.OWN_RULE)] = "default"
    lame_duck_duration_ns: Annotated[
        int, Option("lame_duck_duration", "top_level.parse_lame_duck_duration", Restart("LameDuckDuration"))
    ] = 120 * SECOND
    lame_duck_grace_ns: Annotated[
        int, Option("lame_duck_grace_period", "top_level.parse_lame_duck_grace_period", Restart("LameDuckGracePeriod"))
    ] = 10 * SECOND
    no_fast_producer_stall: Annotated[bool, Option("no_fast_producer_stall", "boolean", Reload.OWN_RULE)] = False
    no_header_support: Annotated[bool, Option("no_header_support", "boolean", Restart("NoHeaderSupport"))] = False
    no_sublist_cache: Annotated[
        bool, Option("disable_sublist_cache no_sublist_cache", "boolean", Restart("NoSublistCache"))
    ] = False
    proxy_protocol: Annotated[bool, Option("proxy_protocol", "boolean", Restart("ProxyProtocol"))] = False
    connect_error_reports: Annotated[int, Option("connect_error_reports", "integer", Logged())] = 3_600
    reconnect_error_reports: Annotated[int, Option("reconnect_error_reports", "integer", Logged())] = 1
    store_dir: Annotated[str, Option("store_dir storedir", "store_dir", Reload.OWN_RULE)] = ""

    authorization: Annotated[
        AuthorizationOptions, Option("authorization", "authorization.parse_authorization", Reload.BY_FIELD)
    ] = AuthorizationOptions()
    no_auth_user: Annotated[str, Option("no_auth_user", "string", Reload.OWN_RULE)] = ""
    default_sentinel: Annotated[str, Option("default_sentinel", "string", Logged(style="redacted"))] = ""
    """The user JWT for connections that present none."""
    accounts: Annotated["tuple[AccountOptions, ...]", Option("accounts", "accounts.parse_accounts", Reload.SILENT)] = ()
    system_account: Annotated[
        str, Option("system_account system", "top_level.parse_system_account", Reload.OWN_RULE)
    ] = ""
    no_system_account: Annotated[
        bool, Option("no_system_account no_system no_sys_acc", "boolean", Restart("NoSystemAccount"))
    ] = False
    operators: Annotated[OperatorOptions, Group(Reload.BY_FIELD)] = OperatorOptions()
    mappings: Annotated[
        "tuple[SubjectMapping, ...]", Option("mappings maps", "mappings.parse_mappings", Reload.SILENT)
    ] = ()

    tls: Annotated["TlsOptions | None", Option("tls", "tls.parse_tls", Reload.OWN_RULE)] = None
    tls_from_flags: Annotated[bool, Derived(Restart("TLS"))] = False
    """TLS was enabled by flags. They do not survive a reload, so the node rejects reloads."""
    allow_non_tls: Annotated[bool, Option("allow_non_tls", "boolean", Restart("AllowNonTLS"))] = False
    ocsp: Annotated["OcspOptions | None", Option("ocsp", "ocsp.parse_ocsp", Logged("OCSP", style="hidden"))] = None
    ocsp_cache: Annotated["OcspCacheOptions | None", Option("ocsp_cache", "ocsp.parse_ocsp_cache", Reload.OWN_RULE)] = (
        None
    )
    websocket: Annotated[
        "WebsocketOptions | None", Option("websocket ws", "listeners.parse_websocket", Reload.OWN_RULE)
    ] = None
    mqtt: Annotated["MqttOptions | None", Option("mqtt", "listeners.parse_mqtt", Reload.OWN_RULE)] = None
    cluster: Annotated["ClusterOptions | None", Option("cluster", "cluster.parse_cluster", Reload.OWN_RULE)] = None
    proxies: Annotated["ProxiesOptions | None", Option("proxies", "authorization.parse_proxies", Reload.OWN_RULE)] = (
        None
    )
    leafnodes: Annotated[
        "LeafnodesOptions | None", Option("leafnodes leaf", "leafnodes.parse_leafnodes", Reload.OWN_RULE)
    ] = None
    gateway: Annotated["GatewayOptions | None", Option("gateway", "gateway.parse_gateway", Reload.OWN_RULE)] = None
    jetstream: Annotated["JetStreamOptions | None", Derived(Reload.BY_FIELD)] = None
    jetstream_disabled: Annotated[bool, Derived(Reload.SILENT)] = False
    """The configuration or a flag turns JetStream off, as opposed to not mentioning it."""
    js_domain: Annotated[DomainOptions, Derived(Reload.BY_FIELD)] = DomainOptions()
    default_js_domain: Annotated[
        Mapping[str, str], Option("default_js_domain", "jetstream.parse_default_js_domain", Reload.OWN_RULE)
    ] = MappingProxyType({})
    """Default JetStream domain by account. An empty domain lets API requests cross leafnode connections unchanged."""

    fleet: Annotated[FleetOptions, Option("fleet", "fleet.parse_fleet", Reload.BY_FIELD)] = FleetOptions()

    config_file: Annotated[str, Derived(Reload.SILENT)] = ""
    config_digest: Annotated[str, Derived(Reload.OWN_RULE)] = ""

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
