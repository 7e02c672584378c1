"""The accounts: what each may take, has and exchanges, and what its JWT adds to that."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from services.shared.config.options.authorization import UserOptions
    from services.shared.config.options.crossings import (
        Import,
        ServiceExport,
        ServiceImport,
        StreamExport,
        StreamImport,
    )
    from services.shared.config.options.mappings import SubjectMapping
    from services.shared.identity.permissions import Permissions


class AccountLimits(Struct, frozen=True, kw_only=True):
    """Limits of an account; -1 is unlimited."""

    max_connections: int = -1
    max_subscriptions: int = -1
    max_payload_bytes: int = -1
    max_leafnodes: int = -1


class AccountJetStream(Struct, frozen=True, kw_only=True):
    """What streams of an account may take, all together and each; -1 is unlimited."""

    max_memory_bytes: int = -1
    max_file_bytes: int = -1
    max_streams: int = -1
    max_consumers: int = -1
    max_ack_pending: int = -1
    memory_max_stream_bytes: int = -1
    file_max_stream_bytes: int = -1
    max_bytes_required: bool = False


class SigningKey(Struct, frozen=True, kw_only=True):
    """A key of an account that signs users. With a `template`, as JSON, that says what they may do."""

    key: str
    template: str = ""


class AccountClaims(Struct, frozen=True, kw_only=True):
    """What the JWT of an account says beyond what a file can. Times are in seconds since 1970, 0 is none.

    `revocations` are users and the time up to which their JWTs are void; `*` stands for all. `permissions` are those of
    users without any. `tokens` are what the account shows for its imports; it is not `complete` where some
    of them cannot be.
    """

    jwt: str
    issuer: str
    name: str = ""
    tags: tuple[str, ...] = ()
    expires_s: int = 0
    signing_keys: tuple[SigningKey, ...] = ()
    revocations: tuple[tuple[str, int], ...] = ()
    disallow_bearer: bool = False
    permissions: Permissions | None = None
    tokens: tuple[tuple[Import, str], ...] = ()
    complete: bool = True


class AccountOptions(Struct, frozen=True, kw_only=True):
    """One entry of `accounts`, or an account that its JWT describes (`claims`); the name of such a one is its key."""

    name: str
    nkey: str = ""
    users: tuple[UserOptions, ...] = ()
    limits: AccountLimits = AccountLimits()
    jetstream: AccountJetStream | None = None
    mappings: tuple[SubjectMapping, ...] = ()
    stream_exports: tuple[StreamExport, ...] = ()
    service_exports: tuple[ServiceExport, ...] = ()
    stream_imports: tuple[StreamImport, ...] = ()
    service_imports: tuple[ServiceImport, ...] = ()
    claims: AccountClaims | None = None
