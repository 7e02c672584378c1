"""Operator mode and account resolver options."""

from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Option, Reload

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import AccountOptions
    from natsfleet.shared.config.options.tls import TlsOptions


class AccountServerOptions(Struct, frozen=True, kw_only=True):
    """`fleet { account_server { ... } }`. A `port` of -1 picks a free port; `read_only` rejects updates."""

    host: Annotated[str, Derived()] = "127.0.0.1"
    port: Annotated[int, Derived()] = 9090
    read_only: Annotated[bool, Option("read_only", "boolean")] = False
    tls: Annotated["TlsOptions | None", Option("tls", "fleet.parse_account_server_tls")] = None


class ResolverDirectory(Struct, frozen=True, kw_only=True):
    """Options of a directory resolver (`full` or `cache`).

    `deletes_files` enables hard deletes. A `limit` of 0 means unlimited. The directory is synced with another server
    every `interval_ns` (at most once a second), waiting up to `timeout_ns` for a response.

    A cache holds only accounts used on this node. It evicts the least recently used at `limit`, and any unused for
    `ttl_ns` (0 disables the TTL).
    """

    path: str
    may_delete: bool = False
    deletes_files: bool = False
    limit: int = 0
    interval_ns: int = 60_000_000_000
    timeout_ns: int = 1_900_000_000
    is_cache: bool = False
    ttl_ns: int = 0


class OperatorOptions(Struct, frozen=True, kw_only=True):
    """Trusted operators and the resolver. In operator mode, all accounts and users come from JWTs.

    `trusted_keys` come from the operator `jwts`; `bare_keys` are configured without a JWT. `preloads` are accounts
    whose issuer has not been checked yet. With `directory` or `url`, more accounts are resolved at runtime.
    """

    jwts: Annotated[tuple[str, ...], Derived(Reload.OWN_RULE)] = ()
    trusted_keys: Annotated[tuple[str, ...], Derived(Reload.SILENT)] = ()
    bare_keys: Annotated[
        tuple[str, ...], Option("trusted trusted_keys", "operators.parse_trusted_keys", Reload.OWN_RULE)
    ] = ()
    system_account: Annotated[str, Derived(Reload.SILENT)] = ""
    resolver: Annotated[str, Derived(Reload.OWN_RULE)] = ""
    directory: Annotated[ResolverDirectory | None, Derived(Reload.OWN_RULE)] = None
    url: Annotated[str, Derived(Reload.OWN_RULE)] = ""
    url_tls: Annotated["TlsOptions | None", Option("resolver_tls", "tls.parse_tls", Reload.SILENT)] = None
    preloads: Annotated[
        "tuple[AccountOptions, ...]", Option("resolver_preload", "operators.parse_preloads", Reload.SILENT)
    ] = ()
    pinned: Annotated[
        tuple[str, ...], Option("resolver_pinned_accounts", "operators.parse_pinned_accounts", Reload.SILENT)
    ] = ()
    """If set, only users of these accounts and the system account may connect."""

    @property
    def issuers(self) -> frozenset[str]:
        """The keys trusted to issue accounts."""
        return frozenset((*self.trusted_keys, *self.bare_keys))

    @property
    def has_dynamic_resolver(self) -> bool:
        """Whether accounts can be resolved at runtime."""
        return self.directory is not None or bool(self.url)

    @property
    def is_full(self) -> bool:
        """Whether the resolver stores every account."""
        return self.directory is not None and not self.directory.is_cache

    @property
    def enabled(self) -> bool:
        """Whether the node runs in operator mode."""
        return bool(self.issuers)
