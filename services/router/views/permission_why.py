"""Which rule decides whether a user may publish or subscribe to a subject. Pure.

The verdict is that of the permit that the engine asks for every message. Which entry decides is found by asking a permit
that has nothing but that entry, so what is named here can't differ from what is enforced.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from services.router.admission.directory import Directory, Listener, User
from services.shared.engine.rules import compile_permit, is_reserved_subject
from services.shared.identity.permissions import Permissions, SubjectPermission


class Question(Struct, frozen=True, kw_only=True):
    """May the user `publish`, or else subscribe (in a `queue` group), to the subject?"""

    publish: bool
    subject: str
    queue: str = ""


class Verdict(Struct, frozen=True, kw_only=True):
    """The answer, and the rule behind it: which `list` of the configuration, and its `entry` if one decides."""

    allowed: bool
    list: str
    entry: str = ""

    @property
    def reason(self) -> str:
        """The rule in words."""
        if self.entry:
            return f'the {self.list} list has "{self.entry}"'
        return self.list

    @property
    def rule(self) -> dict[str, str]:
        """The rule as members of an answer."""
        return {"list": self.list} | ({"entry": self.entry} if self.entry else {})


def sentence(who: str, subject: str, verdicts: Sequence[tuple[str, Verdict]], *, publish: bool) -> str:
    """The answer in words: of the first that denies, if one does. `verdicts` are by the subjects that mappings give."""
    what = "publish to" if publish else "subscribe to"
    if not verdicts:
        return f"{who} may {what} {subject}, but a mapping drops every message."
    became, deciding = next((each for each in verdicts if not each[1].allowed), verdicts[0])
    mapped = "" if became == subject else f", which a mapping makes {became}"
    return f"{who} may {'' if deciding.allowed else 'not '}{what} {subject}{mapped}: {deciding.reason}."


def find_user(directory: Directory, name: str) -> User | None:
    """Who that is: a user's name or public nkey. Without a name whoever connects without credentials; None for nobody."""
    policy = directory.listeners[Listener.CLIENT]
    if name:
        single = policy.single if policy.single is not None and policy.single.name == name else None
        return directory.users.get(name) or directory.nkeys.get(name) or single
    return directory.users.get(policy.no_auth_user) or directory.nkeys.get(policy.no_auth_user)


def verdict(permissions: Permissions | None, question: Question, *, is_system: bool) -> Verdict:
    """What decides about the question, for somebody with these permissions."""
    if question.publish and is_reserved_subject(question.subject, system=is_system):
        return Verdict(allowed=False, list="only servers may publish to such subjects")
    permissions = permissions or Permissions()
    rules = (permissions.publish if question.publish else permissions.subscribe) or SubjectPermission()
    side = "publish" if question.publish else "subscribe"
    if not _asked(permissions, question):
        denying = _first(rules.deny, question, deny=True)
        if denying:
            return Verdict(allowed=False, list=f"{side} deny", entry=denying)
        if question.publish and permissions.responses is not None and rules.allow is None:
            return Verdict(allowed=False, list="allow_responses permits answers to requests only")
        return Verdict(allowed=False, list=f"no entry of the {side} allow list covers it")
    if rules.allow is None:
        return Verdict(allowed=True, list=f"there is no {side} allow list, and nothing denies it")
    return Verdict(allowed=True, list=f"{side} allow", entry=_first(rules.allow, question, deny=False))


def _asked(permissions: Permissions, question: Question) -> bool:
    permit = compile_permit(permissions)
    subject = question.subject.encode()
    if question.publish:
        return permit.can_publish(subject)
    return permit.can_subscribe(subject, question.queue.encode() or None)


def _first(entries: Iterable[str], question: Question, *, deny: bool) -> str:
    """The first entry that decides alone; empty if none does."""
    for entry in entries:
        rule = SubjectPermission(deny=(entry,)) if deny else SubjectPermission(allow=(entry,))
        alone = Permissions(publish=rule) if question.publish else Permissions(subscribe=rule)
        if _asked(alone, question) is not deny:
            return entry
    return ""
