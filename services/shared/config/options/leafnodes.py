"""The `leafnodes` block: who may come as a leaf node, and the hubs that this server dials."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.config.options.compression import CompressionOptions
from services.shared.config.units import SECOND
from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions


class LeafUserOptions(Struct, frozen=True, kw_only=True):
    """Somebody who may connect as a leaf node: `user` with `password`, or `nkey`. An empty `account` is the global one.

    With `proxy_required` only through a trusted proxy.
    """

    user: str = ""
    password: str = ""
    nkey: str = ""
    account: str = ""
    proxy_required: bool = False

    __repr__ = repr_without("password")


class RemoteProxyOptions(Struct, frozen=True, kw_only=True):
    """The `proxy` block of a remote: an HTTP proxy that is asked for a tunnel to the hub. Without a `url` there is none."""

    url: str = ""
    username: str = ""
    password: str = ""
    timeout_ns: int = 10 * SECOND

    __repr__ = repr_without("url", "password")


class RemoteOptions(Struct, frozen=True, kw_only=True):
    """One entry of `leafnodes.remotes`: a hub that this server dials, for one local account (empty: the global one).

    `nkey_seed` is a seed, `credentials` a file. `hub` swaps the roles. Denied is what is asked of the other side (`imports`)
    and what is sent to it (`exports`).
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
    dial_timeout_ns: int = SECOND
    disabled: bool = False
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
        """What tells an entry from others. It holds secrets."""
        return self.urls, self.account, self.credentials, self.nkey_seed


class LeafnodesOptions(Struct, frozen=True, kw_only=True):
    """The `leafnodes` block. Without a `port` nobody is accepted; `auth_timeout_ns` of None is the default.

    `users` are those who may connect; without any the rules for clients hold. `account` is for those who say nothing.
    A `write_deadline_ns` of 0 is as at the top level; `write_timeout` says whether a server that is late is cut.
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
    dial_timeout_ns: int = SECOND
    write_deadline_ns: int = 0
    write_timeout: str = "default"
    compression: CompressionOptions = CompressionOptions(mode="s2_auto")
    tls: TlsOptions | None = None
    remotes: tuple[RemoteOptions, ...] = ()
