"""Compilation of permissions and subject mappings for the engine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from natsfleet.shared.engine.native import CompiledPermissions, Mappings
from natsfleet.shared.engine.rule_specs import DestinationSpec, MappingSpec, PermissionsSpec, ResponseSpec

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import SubjectMapping
    from natsfleet.shared.identity.permissions import Permissions, SubjectPermission


def compile_permissions(permissions: Permissions) -> CompiledPermissions:
    """Compile permissions. Raise ValueError with nats-server's message for an invalid subject."""
    publish, subscribe, responses = permissions.publish, permissions.subscribe, permissions.responses
    spec = PermissionsSpec(
        publish_allow=_allow(publish),
        publish_deny=_deny(publish),
        subscribe_allow=_allow(subscribe),
        subscribe_deny=_deny(subscribe),
        responses=None if responses is None else ResponseSpec(responses.max_msgs, responses.expires_ns),
    )
    read_deny = None if permissions.read_deny is None else [entry.encode() for entry in permissions.read_deny]
    return CompiledPermissions(spec, read_deny)


def compile_mappings(mappings: Sequence[SubjectMapping], *, cluster: str) -> Mappings | None:
    """Compile an account's mappings for a server in `cluster`, or return None if there are none.

    Raise ValueError with nats-server's message for an invalid mapping.
    """
    if not mappings:
        return None
    specs = [
        MappingSpec(
            mapping.source.encode(),
            [DestinationSpec(to.subject.encode(), to.weight, to.cluster.encode()) for to in mapping.destinations],
        )
        for mapping in mappings
    ]
    return Mappings(specs, cluster)


def _allow(side: SubjectPermission | None) -> list[bytes] | None:
    return None if side is None or side.allow is None else [entry.encode() for entry in side.allow]


def _deny(side: SubjectPermission | None) -> list[bytes]:
    return [] if side is None else [entry.encode() for entry in side.deny]
