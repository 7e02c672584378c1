"""Expand the permission template of a scoped signing key for a user. The rules of issuers expand theirs in the same way.

Subjects may contain functions such as `{{name()}}`. A tag with several values yields one subject per value.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections.abc import Sequence
from itertools import product
from typing import Any, Final, NamedTuple, Protocol

from natsfleet.router.auth.directory import Account
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import Claims, get_claim, get_strings
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.subjects.tokens import FORBIDDEN, is_valid_subject
from natsfleet.shared.wire.quote import quote

RESULTS_MAX: Final = 4096
"""Maximum number of subjects that one allow or deny list may expand to."""
_CALL: Final = re.compile(r"\{\{\s*([A-Za-z-]+)\(([^}]*)\)\s*\}\}")
_BRACES: Final = re.compile(r"\{\{[^}]+(\}\})?")
"""Also matches braces that are not closed, so that no text is searched twice."""


class TemplateValues(Protocol):
    """The placeholders of one kind of template. `origin` and `noun` name the source of the values in errors."""

    syntax: re.Pattern[str]
    origin: str
    noun: str

    def evaluate(self, placeholder: re.Match[str]) -> Sequence[str]:
        """Return the values of a match of `syntax`."""


class SubjectLists(NamedTuple):
    allow: list[str]
    deny: list[str]


def expand_template(template: dict[str, Any], claims: Claims, *, account: Account) -> dict[str, Any]:
    """Substitute the user's values into the template. Missing limits are unlimited. Raise ClaimsError on failure."""
    expanded: dict[str, Any] = {"subs": UNLIMITED, "payload": UNLIMITED} | template
    values = _UserJwtValues(claims, account)
    for side in ("pub", "sub"):
        block = get_claim(template, side, dict)
        expanded[side] = expand_lists(get_strings(block, "allow"), get_strings(block, "deny"), values)._asdict()
    return expanded


def expand_lists(allow: Sequence[str], deny: Sequence[str], values: TemplateValues) -> SubjectLists:
    """Expand the publish or the subscribe permissions. Raise ClaimsError on failure."""
    allowed = _expand_subjects(allow, values, required=False)
    denied = _expand_subjects(deny, values, required=True)
    if allow and not allowed:
        denied = [*denied, ">"]  # an empty allow list would allow everything
    return SubjectLists(allowed, denied)


def _expand_subjects(patterns: Sequence[str], template_values: TemplateValues, *, required: bool) -> list[str]:
    """Expand each template. A missing tag or invalid subject is an error if `required`, and is skipped otherwise."""
    subjects: list[str] = []
    invalid = f"{template_values.origin} generated invalid permissions"
    for pattern in patterns:
        closed = [braces for braces in _BRACES.finditer(pattern) if braces[1]]
        calls = [call for braces in closed if (call := template_values.syntax.fullmatch(pattern, *braces.span()))]
        if len(closed) != len(calls):
            raise ClaimsError(f"{invalid}: {quote(pattern)} is not a valid template")
        values = [template_values.evaluate(call) for call in calls]
        if required and not all(values):
            raise ClaimsError(f"{invalid}: {quote(pattern)} names a {template_values.noun} that is missing")
        if len(subjects) + math.prod(map(len, values)) > RESULTS_MAX and calls:
            raise ClaimsError(f"template expansion exceeds limit: {RESULTS_MAX}")
        for chosen in product(*values):
            subject = _substitute(pattern, calls, chosen)
            # A space in a value would turn the rest of the subject into a queue group name.
            if FORBIDDEN.isdisjoint("".join(chosen)) and all(map(is_valid_subject, subject.split(" "))):
                subjects.append(subject)
            elif required:
                raise ClaimsError(f"{invalid}: {quote(subject)} is not a valid subject")
    return subjects


def _substitute(pattern: str, calls: Sequence[re.Match[str]], values: Sequence[str]) -> str:
    parts, offset = list[str](), 0
    for call, value in zip(calls, values, strict=True):
        parts += (pattern[offset : call.start()], value)
        offset = call.end()
    return "".join((*parts, pattern[offset:]))


class _UserJwtValues:
    """The values of the template functions for one user."""

    syntax = _CALL
    origin = "User JWT"
    noun = "tag"

    def __init__(self, claims: Claims, account: Account) -> None:
        self._simple = {
            "name": claims.name,
            "subject": claims.subject,
            "account-name": account.claims.name if account.claims else "",
            "account-subject": account.name,
        }
        self._tags = {"tag": claims.tags, "account-tag": account.claims.tags if account.claims else ()}
        self._sorted: dict[str, list[int]] = {}
        """The positions of the tags in alphabetical order, from the first use of a function on."""

    def evaluate(self, placeholder: re.Match[str]) -> Sequence[str]:
        name, argument = placeholder[1].lower(), placeholder[2].strip()
        if name in self._tags:
            return self._find_tag_values(name, argument.lower())
        if name not in self._simple or argument:
            raise ClaimsError(f"User JWT generated invalid permissions: template function {quote(name)} is not known")
        return [self._simple[name]]

    def _find_tag_values(self, name: str, key: str) -> list[str]:
        """Return what follows `key:` in the tags, in their order."""
        tags = self._tags[name]
        if name not in self._sorted:
            self._sorted[name] = sorted(range(len(tags)), key=tags.__getitem__)
        order = self._sorted[name]
        start, end = (bisect_left(order, key + mark, key=tags.__getitem__) for mark in ":;")  # `;` follows `:`
        return [tags[position][len(key) + 1 :] for position in sorted(order[start:end])]
