"""Options for inbound leafnode connections and remotes."""

from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from natsfleet.shared.config.options.cluster import DIAL_TIMEOUT_NS, CompressionOptions
from natsfleet.shared.config.options.fields import Derived, Logged, Option, Reload, Restart
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions


class LeafUserOptions(Struct, frozen=True, kw_only=True):
    """A leafnode user, identified by `user` and `password` or by `nkey`. `account` defaults to the global account.

    With `proxy_required`, the user must connect through a trusted proxy.
    """

    user: Annotated[str, Option("user username", "string")] = ""
    password: Annotated[str, Option("password pass", "string")] = ""
    nkey: Annotated[str, Derived()] = ""
    account: Annotated[str, Option("account", "string")] = ""
    proxy_required: Annotated[bool, Option("proxy_required", "boolean")] = False

    __repr__ = repr_without("password")


class RemoteProxyOptions(Struct, frozen=True, kw_only=True):
    """An HTTP proxy for tunneling to the hub. Disabled if `url` is empty."""

    url: Annotated[str, Option("url", "string")] = ""
    username: Annotated[str, Option("username", "string")] = ""
    password: Annotated[str, Option("password", "string")] = ""
    timeout_ns: Annotated[int, Option("timeout", "leafnodes.parse_proxy_timeout")] = 10 * SECOND

    __repr__ = repr_without("url", "password")


class RemoteOptions(Struct, frozen=True, kw_only=True):
    """An entry of `leafnodes.remotes`: a hub connection for one local account (the global account by default).

    `credentials` is a file path. `hub` swaps the hub and spoke roles. `deny_imports` blocks subjects from the remote,
    and `deny_exports` blocks subjects to it.
    """

    urls: Annotated[tuple[str, ...], Option("url urls", "leafnodes.parse_urls")] = ()
    account: Annotated[str, Option("account local", "string")] = ""
    credentials: Annotated[str, Option("credentials creds", "leafnodes.parse_path")] = ""
    nkey_seed: Annotated[str, Option("nkey seed", "leafnodes.parse_seed")] = ""
    hub: Annotated[bool, Option("hub", "boolean")] = False
    deny_imports: Annotated[tuple[str, ...], Option("deny_imports deny_import", "permissions.parse_subjects")] = ()
    deny_exports: Annotated[tuple[str, ...], Option("deny_exports deny_export", "permissions.parse_subjects")] = ()
    no_randomize: Annotated[bool, Option("no_randomize dont_randomize", "boolean")] = False
    first_info_timeout_ns: Annotated[int, Option("first_info_timeout", "duration")] = SECOND
    dial_timeout_ns: Annotated[int, Option("dial_timeout", "duration")] = DIAL_TIMEOUT_NS
    disabled: Annotated[bool, Option("disabled", "boolean")] = False
    migrate_leaders_after_ns: Annotated[
        int | None, Option("jetstream_cluster_migrate js_cluster_migrate", "leafnodes.parse_migrate_delay")
    ] = None
    """`jetstream_cluster_migrate`: stream leaders leave this node once the remote has been down for this long."""
    isolate: Annotated[bool, Option("isolate_leafnode_interest isolate", "boolean")] = False
    request_isolation: Annotated[bool, Option("request_isolation", "boolean")] = False
    ignore_discovered_servers: Annotated[bool, Option("ignore_discovered_servers", "boolean")] = False
    compression: Annotated[CompressionOptions, Option("compression", "leafnodes.parse_leaf_compression")] = (
        CompressionOptions(mode="s2_auto")
    )
    tls: Annotated["TlsOptions | None", Option("tls", "tls.parse_tls")] = None
    ws_compression: Annotated[
        bool, Option("ws_compression ws_compress websocket_compress websocket_compression", "boolean")
    ] = False
    ws_no_masking: Annotated[bool, Option("ws_no_masking websocket_no_masking", "boolean")] = False
    proxy: Annotated[RemoteProxyOptions, Option("proxy", "leafnodes.parse_proxy")] = RemoteProxyOptions()

    __repr__ = repr_without("urls", "nkey_seed")

    @property
    def identity(self) -> tuple[object, ...]:
        """The key that identifies this remote. Contains secrets."""
        return self.urls, self.account, self.credentials, self.nkey_seed


class LeafnodesOptions(Struct, frozen=True, kw_only=True):
    """The `leafnodes` block. A `port` of 0 disables the listener; an `auth_timeout_ns` of None selects the default.

    If `users` is empty, client authorization applies. `account` is used for leafnodes without credentials. A
    `write_deadline_ns` of 0 inherits from the top level. `write_timeout` controls whether a slow connection is closed.
    """

    host: Annotated[str, Option("host net", "string", Reload.OWN_RULE)] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer", Restart("Port"))] = 0
    advertise: Annotated[str, Option("advertise leafnode_advertise", "string", Restart("Advertise"))] = ""
    no_advertise: Annotated[bool, Option("no_advertise", "boolean", Restart("NoAdvertise"))] = False
    users: Annotated[tuple[LeafUserOptions, ...], Derived(Reload.OWN_RULE)] = ()
    account: Annotated[str, Derived(Reload.OWN_RULE)] = ""
    auth_timeout_ns: Annotated[int | None, Derived(Reload.OWN_RULE)] = None
    min_version: Annotated[
        str, Option("min_version minimum_version", "leafnodes.parse_min_version", Restart("MinVersion"))
    ] = ""
    isolate: Annotated[
        bool, Option("isolate_leafnode_interest isolate", "boolean", Restart("IsolateLeafnodeInterest"))
    ] = False
    reconnect_ns: Annotated[
        int, Option("reconnect reconnect_delay reconnect_interval", "duration", Logged("ReconnectInterval"))
    ] = SECOND
    dial_timeout_ns: Annotated[int, Option("dial_timeout", "duration", Logged("DialTimeout"))] = DIAL_TIMEOUT_NS
    ping_interval_ns: Annotated[int, Option("ping_interval", "duration", Logged("PingInterval"))] = 0
    write_deadline_ns: Annotated[int, Option("write_deadline", "duration", Logged("WriteDeadline"))] = 0
    ping_max: Annotated[int, Option("ping_max", "integer", Logged("MaxPingsOut"))] = 0
    """0 inherits from the top level, as it does for the interval."""
    write_timeout: Annotated[str, Option("write_timeout", "write_timeout", Logged("WriteTimeout"))] = "default"
    compression: Annotated[
        CompressionOptions, Option("compression", "leafnodes.parse_leaf_compression", Reload.OWN_RULE)
    ] = CompressionOptions(mode="s2_auto")
    tls: Annotated["TlsOptions | None", Option("tls", "tls.parse_tls", Reload.OWN_RULE)] = None
    remotes: Annotated[tuple[RemoteOptions, ...], Option("remotes", "leafnodes.parse_remotes", Reload.OWN_RULE)] = ()
