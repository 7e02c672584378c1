"""Explanations of permission decisions."""

from __future__ import annotations

import pytest

from natsfleet.router.monitoring.explain.permission import PermissionQuery, evaluate
from natsfleet.shared.identity.permissions import Permissions, ResponsePermission, SubjectPermission

RULES = Permissions(
    publish=SubjectPermission(allow=("orders.>", "price.*"), deny=("orders.secret",)),
    subscribe=SubjectPermission(allow=("orders.>", "jobs work"), deny=("orders.*.raw",)),
)


@pytest.mark.parametrize(
    ("query", "allowed", "entry"),
    [
        (PermissionQuery(publish=True, subject="price.gold"), True, "price.*"),
        (PermissionQuery(publish=True, subject="orders.secret"), False, "orders.secret"),
        (PermissionQuery(publish=True, subject="other"), False, ""),
        (PermissionQuery(publish=False, subject="orders.new"), True, "orders.>"),
        (PermissionQuery(publish=False, subject="orders.new.raw"), False, "orders.*.raw"),
        (PermissionQuery(publish=False, subject="jobs", queue="work"), True, "jobs work"),
        (PermissionQuery(publish=False, subject="jobs", queue="rest"), False, ""),
    ],
)
def test_reports_deciding_entry(query: PermissionQuery, allowed: bool, entry: str) -> None:
    decision = evaluate(RULES, query, is_system=False)
    assert (decision.allowed, decision.entry) == (allowed, entry)


def test_unrestricted_user_is_denied_only_reserved_subjects() -> None:
    assert evaluate(None, PermissionQuery(publish=True, subject="a"), is_system=False).allowed
    assert not evaluate(None, PermissionQuery(publish=True, subject="_GR_.a.b"), is_system=False).allowed


def test_allow_responses_denial_is_explained() -> None:
    decision = evaluate(
        Permissions(responses=ResponsePermission()), PermissionQuery(publish=True, subject="a"), is_system=False
    )
    assert (decision.allowed, decision.reason) == (False, "allow_responses permits answers to requests only")
