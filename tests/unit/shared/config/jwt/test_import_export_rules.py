"""The limit on wildcard layouts in account JWTs. `tests/conformance/auth/claims` has the other rules."""

from __future__ import annotations

from itertools import product

import pytest

from natsfleet.shared.config.jwt.import_export_rules import export_errors, import_errors
from natsfleet.shared.identity.errors import ClaimsRuleError
from natsfleet.shared.subjects.cover_index import LAYOUTS_MAX

ENTRIES = [
    {"type": "service", "account": "A", "subject": ".".join((*tokens, str(number)))}
    for number, tokens in enumerate(product("*a", repeat=10))
]


def test_too_many_wildcard_layouts_are_rejected() -> None:
    allowed, too_many = ENTRIES[:LAYOUTS_MAX], ENTRIES[: LAYOUTS_MAX + 1]
    assert not [*export_errors(allowed), *import_errors(allowed, importer="B")]
    with pytest.raises(ClaimsRuleError, match="the service exports have more than 512 different arrangements"):
        list(export_errors(too_many))
    with pytest.raises(ClaimsRuleError, match='the service imports from "A" have more than 512'):
        list(import_errors(too_many, importer="B"))
