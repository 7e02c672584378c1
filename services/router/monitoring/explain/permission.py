"""Explain which rule allows or denies a publish or subscribe.

The decision comes from the engine's own permission check. The deciding entry is found by compiling each entry on its
own, so the explanation cannot diverge from enforcement.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from natsfleet.router.auth.directory import AuthDirectory, ListenerKind, User
from natsfleet.shared.engine.native import is_reserved_subject
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission


class PermissionQuery(Struct, frozen=True, kw_only=True):
    """A publish to, or a subscription on, `subject`. `queue` is the subscription's queue group, if any."""

    publish: bool
    subject: str
    queue: str = ""


class PermissionDecision(Struct, frozen=True, kw_only=True):
    """The decision and its cause: the allow or deny `list`, and the matching `entry` if there is one."""

    allowed: bool
    list: str
    entry: str = ""

    @property
    def reason(self) -> str:
        """The deciding rule as readable text."""
        if self.entry:
            return f'the {self.list} list has "{self.entry}"'
        return self.list

    @property
    def rule(self) -> dict[str, str]:
        """The deciding rule as JSON fields."""
        return {"list": self.list} | ({"entry": self.entry} if self.entry else {})


def summarize(
    principal: str, subject: str, decisions: Sequence[tuple[str, PermissionDecision]], *, publish: bool
) -> str:
    """Summarize the first denial, or else the first decision. `decisions` has one entry per mapped subject."""
    action = "publish to" if publish else "subscribe to"
    if not decisions:
        return f"{principal} may {action} {subject}, but a mapping drops every message."
    mapped_subject, deciding = next((item for item in decisions if not item[1].allowed), decisions[0])
    mapped = "" if mapped_subject == subject else f", which is mapped to {mapped_subject}"
    return f"{principal} may {'' if deciding.allowed else 'not '}{action} {subject}{mapped}: {deciding.reason}."


def find_user(directory: AuthDirectory, name: str) -> User | None:
    """Look up a user by name or public nkey. An empty name selects the no_auth_user."""
    policy = directory.listeners[ListenerKind.CLIENT]
    if name:
        single = policy.single if policy.single is not None and policy.single.name == name else None
        return directory.users.get(name) or directory.nkeys.get(name) or single
    return directory.users.get(policy.no_auth_user) or directory.nkeys.get(policy.no_auth_user)


def evaluate(permissions: Permissions | None, query: PermissionQuery, *, is_system: bool) -> PermissionDecision:
    """Evaluate `query` against `permissions`."""
    if query.publish and is_reserved_subject(query.subject, system=is_system):
        return PermissionDecision(allowed=False, list="only servers may publish to such subjects")
    permissions = permissions or Permissions()
    rules = (permissions.publish if query.publish else permissions.subscribe) or SubjectPermission()
    operation = "publish" if query.publish else "subscribe"
    if not _is_allowed(permissions, query):
        denying = _first_matching(rules.deny, query, deny=True)
        if denying:
            return PermissionDecision(allowed=False, list=f"{operation} deny", entry=denying)
        if query.publish and permissions.responses is not None and rules.allow is None:
            return PermissionDecision(allowed=False, list="allow_responses permits answers to requests only")
        return PermissionDecision(allowed=False, list=f"no entry of the {operation} allow list covers it")
    if rules.allow is None:
        return PermissionDecision(allowed=True, list=f"there is no {operation} allow list, and nothing denies it")
    return PermissionDecision(
        allowed=True, list=f"{operation} allow", entry=_first_matching(rules.allow, query, deny=False)
    )


def _is_allowed(permissions: Permissions, query: PermissionQuery) -> bool:
    compiled = compile_permissions(permissions)
    subject = query.subject.encode()
    if query.publish:
        return compiled.can_publish(subject)
    return compiled.can_subscribe(subject, query.queue.encode() or None)


def _first_matching(entries: Iterable[str], query: PermissionQuery, *, deny: bool) -> str:
    """Return the first entry that decides the query by itself, or an empty string."""
    for entry in entries:
        rule = SubjectPermission(deny=(entry,)) if deny else SubjectPermission(allow=(entry,))
        isolated = Permissions(publish=rule) if query.publish else Permissions(subscribe=rule)
        if _is_allowed(isolated, query) is not deny:
            return entry
    return ""
