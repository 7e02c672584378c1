"""Who may connect as a leaf node, and what crosses."""

from __future__ import annotations

import pytest

from services.router.admission.directory import Listener, compile_directory
from services.router.leafs.leaf_rules import STREAM_SUBJECTS, LeafRules, compile_leaf_rules, seen_from_here, with_denied
from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.authorization import UserOptions
from services.shared.config.options.leafnodes import LeafnodesOptions, LeafUserOptions
from services.shared.config.options.node import Options
from services.shared.identity.permissions import Permissions, ResponsePermission, SubjectPermission


def rules(leafnodes: LeafnodesOptions) -> LeafRules:
    options = Options(
        accounts=(AccountOptions(name="A", users=(UserOptions(user="a", password="p"),)),), leafnodes=leafnodes
    )
    return compile_leaf_rules(options, leafnodes, compile_directory(options, synthetic_secret="x"))


def test_without_users_of_their_own_clients_rules_hold() -> None:
    compiled = rules(LeafnodesOptions(account="A"))
    assert set(compiled.directory.users) == {"a"} and compiled.default_account == "A"
    assert compiled.directory.listeners[Listener.LEAF].auth_required


def test_users_of_the_block_replace_those_for_clients() -> None:
    users = (LeafUserOptions(user="l", password="p", account="A"), LeafUserOptions(user="m", password="p"))
    directory = rules(LeafnodesOptions(users=users)).directory
    assert {name: user.account for name, user in directory.users.items()} == {"l": "A", "m": "$G"}


def test_an_nkey_stands_for_itself() -> None:
    directory = rules(LeafnodesOptions(users=(LeafUserOptions(nkey="UKEY", account="A"),))).directory
    assert not directory.users and directory.nkeys["UKEY"].account == "A"


@pytest.mark.parametrize(
    ("version", "old"),
    [
        ("2.9.0", False),
        ("2.10.1", False),
        ("v2.9.0", False),
        ("2.8.9", True),
        ("", True),
        ("x", True),
        ("3.0.0-b", False),
    ],
)
def test_versions_are_compared_by_number(version: str, old: bool) -> None:
    compiled = rules(LeafnodesOptions(min_version="2.9.0"))
    assert compiled.is_too_old(version) is old
    assert not rules(LeafnodesOptions()).is_too_old(version)


def test_denied_subjects_add_up() -> None:
    given = Permissions(responses=ResponsePermission())
    seen = seen_from_here(
        incoming=SubjectPermission(allow=("a",), deny=("b",)), outgoing=None, incoming_denied=("c",),
        outgoing_denied=("d",), responses=given,
    )  # fmt: skip
    seen = with_denied(seen, incoming=STREAM_SUBJECTS, outgoing=STREAM_SUBJECTS)
    assert seen.publish == SubjectPermission(allow=("a",), deny=("b", "c", *STREAM_SUBJECTS))
    assert seen.subscribe == SubjectPermission(allow=None, deny=("d", *STREAM_SUBJECTS))
    assert seen.responses == ResponsePermission()
