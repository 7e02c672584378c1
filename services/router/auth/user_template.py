"""Expand the permission template of a scoped signing key for a user.

Subjects may contain functions such as `{{name()}}`. A tag with several values yields one subject per value.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from itertools import product
from typing import Any, Final

from services.router.auth.directory import Account
from services.shared.identity.errors import ClaimsError
from services.shared.identity.jwt_validation import Claims, get_claim, get_strings
from services.shared.identity.permissions import UNLIMITED
from services.shared.subjects.tokens import FORBIDDEN, is_valid_subject
from services.shared.wire.quote import quote

RESULTS_MAX: Final = 4096
"""Maximum number of subjects that one allow or deny list may expand to."""
_CALL: Final = re.compile(r"\{\{\s*([A-Za-z-]+)\(([^}]*)\)\s*\}\}")
_BRACES: Final = re.compile(r"\{\{[^}]+\}\}")


def expand_template(template: dict[str, Any], claims: Claims, *, account: Account) -> dict[str, Any]:
    """Substitute the user's values into the template. Missing limits are unlimited. Raise ClaimsError on failure."""
    expanded: dict[str, Any] = {"subs": UNLIMITED, "payload": UNLIMITED} | template
    for side in ("pub", "sub"):
        block = get_claim(template, side, dict)
        allow, deny = get_strings(block, "allow"), get_strings(block, "deny")
        allowed = _expand_subjects(allow, claims, account=account, required=False)
        denied = _expand_subjects(deny, claims, account=account, required=True)
        if allow and not allowed:
            denied = [*denied, ">"]  # an empty allow list would allow everything
        expanded[side] = {"allow": allowed, "deny": denied}
    return expanded


def _expand_subjects(patterns: Sequence[str], claims: Claims, *, account: Account, required: bool) -> list[str]:
    """Expand each template. A missing tag or invalid subject is an error if `required`, and is skipped otherwise."""
    subjects: list[str] = []
    for pattern in patterns:
        calls = list(_CALL.finditer(pattern))
        if len(_BRACES.findall(pattern)) != len(calls):
            raise ClaimsError(f"User JWT generated invalid permissions: {quote(pattern)} is not a valid template")
        values = [_evaluate(call[1].lower(), call[2].strip(), claims, account=account) for call in calls]
        if required and not all(values):
            raise ClaimsError(f"User JWT generated invalid permissions: {quote(pattern)} names a tag that is missing")
        if len(subjects) + math.prod(map(len, values)) > RESULTS_MAX and calls:
            raise ClaimsError(f"template expansion exceeds limit: {RESULTS_MAX}")
        for chosen in product(*values):
            subject = _substitute(pattern, calls, chosen)
            # A space in a value would turn the rest of the subject into a queue group name.
            if FORBIDDEN.isdisjoint("".join(chosen)) and all(map(is_valid_subject, subject.split(" "))):
                subjects.append(subject)
            elif required:
                raise ClaimsError(f"User JWT generated invalid permissions: {quote(subject)} is not a valid subject")
    return subjects


def _substitute(pattern: str, calls: Sequence[re.Match[str]], values: Sequence[str]) -> str:
    parts, offset = list[str](), 0
    for call, value in zip(calls, values, strict=True):
        parts += (pattern[offset : call.start()], value)
        offset = call.end()
    return "".join((*parts, pattern[offset:]))


def _evaluate(name: str, argument: str, claims: Claims, *, account: Account) -> Sequence[str]:
    if name in ("tag", "account-tag"):
        tags = claims.tags if name == "tag" else (account.claims.tags if account.claims else ())
        start = f"{argument.lower()}:"
        return [tag[len(start) :] for tag in tags if tag.startswith(start)]
    simple = {
        "name": claims.name,
        "subject": claims.subject,
        "account-name": account.claims.name if account.claims else "",
        "account-subject": account.name,
    }
    if name not in simple or argument:
        raise ClaimsError(f"User JWT generated invalid permissions: template function {quote(name)} is not known")
    return [simple[name]]
