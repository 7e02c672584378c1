"""Options for inbound leafnode connections and remotes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.config.options.cluster import DIAL_TIMEOUT_NS, CompressionOptions
from services.shared.config.units import SECOND
from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions


class LeafUserOptions(Struct, frozen=True, kw_only=True):
    """A leafnode user, identified by `user` and `password` or by `nkey`. `account` defaults to the global account.

    With `proxy_required`, the user must connect through a trusted proxy.
    """

    user: str = ""
    password: str = ""
    nkey: str = ""
    account: str = ""
    proxy_required: bool = False

    __repr__ = repr_without("password")


class RemoteProxyOptions(Struct, frozen=True, kw_only=True):
    """An HTTP proxy for tunneling to the hub. Disabled if `url` is empty."""

    url: str = ""
    username: str = ""
    password: str = ""
    timeout_ns: int = 10 * SECOND

    __repr__ = repr_without("url", "password")


class RemoteOptions(Struct, frozen=True, kw_only=True):
    """An entry of `leafnodes.remotes`: a hub connection for one local account (the global account by default).

    `credentials` is a file path. `hub` swaps the hub and spoke roles. `deny_imports` blocks subjects from the remote,
    and `deny_exports` blocks subjects to it.
    """

    urls: tuple[str, ...] = ()
    account: str = ""
    credentials: str = ""
    nkey_seed: str = ""
    hub: bool = False
    deny_imports: tuple[str, ...] = ()
    deny_exports: tuple[str, ...] = ()
    no_randomize: bool = False
    first_info_timeout_ns: int = SECOND
    dial_timeout_ns: int = DIAL_TIMEOUT_NS
    disabled: bool = False
    migrate_leaders_after_ns: int | None = None
    """`jetstream_cluster_migrate`: stream leaders leave this node once the remote has been down for this long."""
    isolate: bool = False
    request_isolation: bool = False
    ignore_discovered_servers: bool = False
    compression: CompressionOptions = CompressionOptions(mode="s2_auto")
    tls: TlsOptions | None = None
    ws_compression: bool = False
    ws_no_masking: bool = False
    proxy: RemoteProxyOptions = RemoteProxyOptions()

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

    host: str = "0.0.0.0"
    port: int = 0
    advertise: str = ""
    no_advertise: bool = False
    users: tuple[LeafUserOptions, ...] = ()
    account: str = ""
    auth_timeout_ns: int | None = None
    min_version: str = ""
    isolate: bool = False
    reconnect_ns: int = SECOND
    dial_timeout_ns: int = DIAL_TIMEOUT_NS
    ping_interval_ns: int = 0
    ping_max: int = 0
    """0 inherits from the top level, as it does for the interval."""
    write_deadline_ns: int = 0
    write_timeout: str = "default"
    compression: CompressionOptions = CompressionOptions(mode="s2_auto")
    tls: TlsOptions | None = None
    remotes: tuple[RemoteOptions, ...] = ()
