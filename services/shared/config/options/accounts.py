"""Account options: limits, users, subject mappings, imports, exports and JWT claims."""

from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Struct

from natsfleet.shared.config.options.authorization import NO_RATES, NO_USER_USAGE, Rates, UserUsage
from natsfleet.shared.config.options.fields import Derived, Group, Option

if TYPE_CHECKING:
    from natsfleet.shared.config.options.authorization import UserOptions
    from natsfleet.shared.config.options.imports_exports import (
        Activation,
        Import,
        InactiveImport,
        ServiceExport,
        ServiceImport,
        StreamExport,
        StreamImport,
    )
    from natsfleet.shared.identity.claim_rules import Revocations
    from natsfleet.shared.identity.permissions import Permissions

ALL_TIERS: Final = "*"


class MappingDestination(Struct, frozen=True, kw_only=True):
    """One destination of a subject mapping; `weight` is a percentage."""

    subject: str
    weight: int = 100
    cluster: str = ""


class SubjectMapping(Struct, frozen=True, kw_only=True):
    """A source subject and its weighted destinations."""

    source: str
    destinations: tuple[MappingDestination, ...]


class AccountLimits(Struct, frozen=True, kw_only=True):
    """Account limits; -1 means unlimited. `per_user` applies to each user separately."""

    max_connections: Annotated[int, Option("max_connections max_conn", "accounts.parse_limit")] = -1
    max_subscriptions: Annotated[int, Option("max_subscriptions max_subs", "accounts.parse_limit")] = -1
    max_payload_bytes: Annotated[int, Option("max_payload max_pay", "accounts.parse_limit")] = -1
    max_leafnodes: Annotated[int, Option("max_leafnodes max_leafs", "accounts.parse_limit")] = -1
    rates: Annotated[Rates, Group()] = NO_RATES
    per_user: Annotated[UserUsage, Option("per_user", "usage_limits.parse_user_usage")] = NO_USER_USAGE


class AccountJetStream(Struct, frozen=True, kw_only=True):
    """An account's total and per-stream JetStream limits; -1 means unlimited."""

    max_memory_bytes: Annotated[int, Option("max_memory max_mem mem memory", "jetstream.parse_whole_size")] = -1
    max_file_bytes: Annotated[int, Option("max_store max_file max_disk store disk", "jetstream.parse_whole_size")] = -1
    max_streams: Annotated[int, Option("max_streams streams", "integer")] = -1
    max_consumers: Annotated[int, Option("max_consumers consumers", "integer")] = -1
    max_ack_pending: Annotated[int, Option("max_ack_pending", "integer")] = -1
    memory_max_stream_bytes: Annotated[
        int, Option("mem_max_stream_bytes memory_max_stream_bytes", "jetstream.parse_whole_size")
    ] = -1
    file_max_stream_bytes: Annotated[
        int, Option("disk_max_stream_bytes store_max_stream_bytes", "jetstream.parse_whole_size")
    ] = -1
    max_bytes_required: Annotated[bool, Option("max_bytes_required max_stream_bytes max_bytes", "boolean")] = False
    tiers: Annotated["tuple[JetStreamTier, ...]", Derived()] = ()
    storage_tiers: Annotated[tuple[str, ...], Option("tiers", "tiers.parse_account_tiers")] = ()
    """The names from `fleet { tiers }` that its streams may use, or `ALL_TIERS`."""
    max_tiered_bytes: Annotated[int | None, Option("max_tiered", "jetstream.parse_whole_size")] = None
    """The limit on its bytes in all storage tiers. None stands for its limit on file storage."""


class JetStreamTier(Struct, frozen=True, kw_only=True):
    """The limits for an account's streams with one replica count. Tiers replace the account's own limits."""

    replicas: int
    limits: AccountJetStream


class SigningKey(Struct, frozen=True, kw_only=True):
    """An account signing key. For a scoped key, `template` holds its users' permissions and limits as JSON."""

    key: str
    template: str = ""


class ExternalAuthorization(Struct, frozen=True, kw_only=True):
    """An account's auth callout. `auth_users` bypass it, and `allowed_accounts` may be `("*",)`."""

    auth_users: tuple[str, ...]
    allowed_accounts: tuple[str, ...] = ()
    xkey: str = ""


class AccountClaims(Struct, frozen=True, kw_only=True):
    """Account settings that only a JWT can express. Times are Unix seconds, 0 if unset.

    `permissions` is the default for users. `activations` holds the tokens of imports, and `inactive_imports` the
    imports that were dropped. With `strict`, the account's identity key cannot issue users. `strict`,
    `operator_starts_s` and `operator_expires_s` come from the JWT of the operator that has signed the account.
    """

    jwt: str
    issuer: str
    name: str = ""
    tags: tuple[str, ...] = ()
    issued_s: int = 0
    expires_s: int = 0
    not_before_s: int = 0
    strict: bool = False
    operator_starts_s: int = 0
    operator_expires_s: int = 0
    owns_cluster_traffic: bool = False
    signing_keys: tuple[SigningKey, ...] = ()
    revocations: "Revocations" = ()
    disallow_bearer: bool = False
    permissions: "Permissions | None" = None
    activations: "tuple[tuple[Import, Activation], ...]" = ()
    inactive_imports: "tuple[InactiveImport, ...]" = ()
    authorization: ExternalAuthorization | None = None

    @property
    def logins_end_s(self) -> int:
        """When the account or its operator expires."""
        return min(filter(None, (self.expires_s, self.operator_expires_s)), default=0)


class AccountTrace(Struct, frozen=True, kw_only=True):
    """Traces `sampling` percent of the messages that have a sampled `traceparent` header."""

    destination: str
    sampling: int = 100


class AccountOptions(Struct, frozen=True, kw_only=True):
    """An account from the `accounts` block or from a JWT. A JWT account has `claims` and is named by its public key."""

    name: Annotated[str, Derived()]
    nkey: Annotated[str, Option("nkey", "accounts.parse_nkey")] = ""
    users: Annotated["tuple[UserOptions, ...]", Option("users", "accounts.parse_account_users")] = ()
    default_permissions: Annotated[
        "Permissions | None", Option("default_permissions", "permissions.parse_permissions")
    ] = None
    """Already applied to `users`. The rules of issuers need them too."""
    limits: Annotated[AccountLimits, Option("limits", "accounts.parse_limits")] = AccountLimits()
    jetstream: Annotated[AccountJetStream | None, Option("jetstream", "jetstream.parse_account_jetstream")] = None
    mappings: Annotated[tuple[SubjectMapping, ...], Option("mappings maps", "mappings.parse_mappings")] = ()
    stream_exports: Annotated["tuple[StreamExport, ...]", Derived()] = ()
    service_exports: Annotated["tuple[ServiceExport, ...]", Derived()] = ()
    stream_imports: Annotated["tuple[StreamImport, ...]", Derived()] = ()
    service_imports: Annotated["tuple[ServiceImport, ...]", Derived()] = ()
    trace: Annotated[AccountTrace | None, Option("msg_trace trace_dest", "accounts.parse_account_trace")] = None
    claims: Annotated[AccountClaims | None, Derived()] = None
