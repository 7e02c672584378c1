"""Account options: limits, users, subject mappings, imports, exports and JWT claims."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.config.options.authorization import NO_RATES, NO_USER_USAGE, Rates, UserUsage

if TYPE_CHECKING:
    from services.shared.config.options.authorization import UserOptions
    from services.shared.config.options.imports_exports import (
        Activation,
        Import,
        InactiveImport,
        ServiceExport,
        ServiceImport,
        StreamExport,
        StreamImport,
    )
    from services.shared.identity.claim_rules import Revocations
    from services.shared.identity.permissions import Permissions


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

    max_connections: int = -1
    max_subscriptions: int = -1
    max_payload_bytes: int = -1
    max_leafnodes: int = -1
    rates: Rates = NO_RATES
    per_user: UserUsage = NO_USER_USAGE


class AccountJetStream(Struct, frozen=True, kw_only=True):
    """An account's total and per-stream JetStream limits; -1 means unlimited."""

    max_memory_bytes: int = -1
    max_file_bytes: int = -1
    max_streams: int = -1
    max_consumers: int = -1
    max_ack_pending: int = -1
    memory_max_stream_bytes: int = -1
    file_max_stream_bytes: int = -1
    max_bytes_required: bool = False
    tiers: tuple[JetStreamTier, ...] = ()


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
    imports that were dropped. With `strict`, the account's identity key cannot issue users.
    """

    jwt: str
    issuer: str
    name: str = ""
    tags: tuple[str, ...] = ()
    issued_s: int = 0
    expires_s: int = 0
    not_before_s: int = 0
    strict: bool = False
    owns_cluster_traffic: bool = False
    signing_keys: tuple[SigningKey, ...] = ()
    revocations: Revocations = ()
    disallow_bearer: bool = False
    permissions: Permissions | None = None
    activations: tuple[tuple[Import, Activation], ...] = ()
    inactive_imports: tuple[InactiveImport, ...] = ()
    authorization: ExternalAuthorization | None = None


class AccountTrace(Struct, frozen=True, kw_only=True):
    """Traces `sampling` percent of the messages that have a sampled `traceparent` header."""

    destination: str
    sampling: int = 100


class AccountOptions(Struct, frozen=True, kw_only=True):
    """An account from the `accounts` block or from a JWT. A JWT account has `claims` and is named by its public key."""

    name: str
    nkey: str = ""
    users: tuple[UserOptions, ...] = ()
    default_permissions: Permissions | None = None
    """Already applied to `users`. The rules of issuers need them too."""
    limits: AccountLimits = AccountLimits()
    jetstream: AccountJetStream | None = None
    mappings: tuple[SubjectMapping, ...] = ()
    stream_exports: tuple[StreamExport, ...] = ()
    service_exports: tuple[ServiceExport, ...] = ()
    stream_imports: tuple[StreamImport, ...] = ()
    service_imports: tuple[ServiceImport, ...] = ()
    trace: AccountTrace | None = None
    claims: AccountClaims | None = None
