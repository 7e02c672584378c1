"""Compilation of permissions, subject mappings and imports for the engine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from services.shared.engine import _native

if TYPE_CHECKING:
    from services.shared.config.options.mappings import SubjectMapping
    from services.shared.identity.permissions import Permissions, SubjectPermission

CompiledPermissions: TypeAlias = _native.CompiledPermissions
Mappings: TypeAlias = _native.Mappings
Imports: TypeAlias = _native.Imports


def compile_permissions(permissions: Permissions) -> CompiledPermissions:
    """Compile permissions. Raise ValueError with nats-server's message for an invalid subject."""
    publish, subscribe, responses = permissions.publish, permissions.subscribe, permissions.responses
    return _native.CompiledPermissions(
        publish_allow=_allow(publish),
        publish_deny=_deny(publish),
        subscribe_allow=_allow(subscribe),
        subscribe_deny=_deny(subscribe),
        responses=None if responses is None else (responses.max_msgs, responses.expires_ns),
        read_deny=None if permissions.read_deny is None else [entry.encode() for entry in permissions.read_deny],
    )


def is_reserved_subject(subject: str, *, system: bool) -> bool:
    """Return whether only servers may publish to `subject`.

    `system` says whether the client is in the system account.
    """
    return _native.is_reserved_subject(subject.encode(), system)


def compile_mappings(mappings: Sequence[SubjectMapping], *, cluster: str) -> Mappings | None:
    """Compile an account's mappings for a server in `cluster`, or return None if there are none.

    Raise ValueError with nats-server's message for an invalid mapping.
    """
    if not mappings:
        return None
    specs = [
        (
            mapping.source.encode(),
            [(to.subject.encode(), to.weight, to.cluster.encode()) for to in mapping.destinations],
        )
        for mapping in mappings
    ]
    return _native.Mappings(specs, cluster.encode())


class LatencyRule(NamedTuple):
    """Latency tracking of a service import. Without a `percentage`, only tracing headers select requests."""

    results: bytes
    percentage: int | None
    reply_suffix: bytes


def compile_imports(
    *,
    name: bytes,
    server: bytes,
    streams: Sequence[tuple[int, bytes, bytes, bool]],
    services: Sequence[tuple[int, bytes, bytes, bool, int, bool, LatencyRule | None, bool]],
) -> Imports:
    """Compile an account's imports. Raise ValueError if an import's subjects are incompatible.

    `streams` are `(exporter, subject, to, allow_trace)`. `services` are `(exporter, subject, to, streamed,
    threshold_ns, share, latency, allow_trace)`, where latency is optional. `name` (the account) and `server` are
    JSON strings.
    """
    return _native.Imports(name, server, streams, services)


def _allow(side: SubjectPermission | None) -> list[bytes] | None:
    return None if side is None or side.allow is None else [entry.encode() for entry in side.allow]


def _deny(side: SubjectPermission | None) -> list[bytes]:
    return [] if side is None else [entry.encode() for entry in side.deny]
