"""Who may issue accounts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from services.shared.config.options.accounts import AccountOptions
    from services.shared.config.options.tls import TlsOptions


class ClaimsDirectory(Struct, frozen=True, kw_only=True):
    """Where the resolver of a node keeps the JWTs of accounts, and what it does with them.

    With `deletes_files` nothing is left of a deleted JWT. A `limit` of 0 is none. Every `interval_ns`, at most once
    a second, the directory is compared with that of another server; `timeout_ns` is how long an answer to that may
    take. The accounts that are `preloaded` are in the configuration, too.

    A cache has only accounts that were used here: when the `limit` is reached those go that were not for longest, and any
    goes that was not for `ttl_ns` (0 is never).
    """

    path: str
    may_delete: bool = False
    deletes_files: bool = False
    limit: int = 0
    interval_ns: int = 60_000_000_000
    timeout_ns: int = 1_900_000_000
    preloaded: tuple[str, ...] = ()
    is_cache: bool = False
    ttl_ns: int = 0


class OperatorOptions(Struct, frozen=True, kw_only=True):
    """Who may issue accounts. Where anybody may, accounts and users come from JWTs and from nowhere else.

    `jwts` are those of operators, with their `trusted_keys`; `bare_keys` are trusted without one. `preloads` are the
    accounts of the resolver before anybody asked who issued them; with a `directory` or a `url` others come while the node
    runs. With `strict` only signing keys sign, not the keys that accounts and operators are known by.
    """

    jwts: tuple[str, ...] = ()
    trusted_keys: tuple[str, ...] = ()
    bare_keys: tuple[str, ...] = ()
    strict: bool = False
    system_account: str = ""
    resolver: str = ""
    directory: ClaimsDirectory | None = None
    url: str = ""
    url_tls: TlsOptions | None = None
    preloads: tuple[AccountOptions, ...] = ()
    pinned: tuple[str, ...] = ()
    """The only accounts whose users may connect, beside the system account; without any all are."""

    @property
    def issuers(self) -> frozenset[str]:
        """The keys whose signature makes an account."""
        return frozenset((*self.trusted_keys, *self.bare_keys))

    @property
    def finds_accounts(self) -> bool:
        """Whether accounts may come that the configuration does not have."""
        return self.directory is not None or bool(self.url)

    @property
    def are_trusted(self) -> bool:
        """Whether there are any."""
        return bool(self.issuers)
