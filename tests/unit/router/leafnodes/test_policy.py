"""Leafnode users, version checks and permissions."""

from __future__ import annotations

import pytest

from natsfleet.router.auth.directory import ListenerKind, compile_directory
from natsfleet.router.leafnodes.policy import (
    JETSTREAM_SUBJECTS,
    LeafPolicy,
    build_leaf_permissions,
    compile_leaf_policy,
    with_denied,
)
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.authorization import UserOptions
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, LeafUserOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.permissions import Permissions, ResponsePermission, SubjectPermission


def make_policy(leafnodes: LeafnodesOptions) -> LeafPolicy:
    options = Options(
        accounts=(AccountOptions(name="A", users=(UserOptions(user="a", password="p"),)),), leafnodes=leafnodes
    )
    return compile_leaf_policy(options, leafnodes, compile_directory(options, synthetic_secret="x"))


def test_client_users_apply_by_default() -> None:
    compiled = make_policy(LeafnodesOptions(account="A"))
    assert set(compiled.directory.users) == {"a"} and compiled.default_account == "A"
    assert compiled.directory.listeners[ListenerKind.LEAF].auth_required


def test_leafnode_users_replace_client_users() -> None:
    users = (LeafUserOptions(user="l", password="p", account="A"), LeafUserOptions(user="m", password="p"))
    directory = make_policy(LeafnodesOptions(users=users)).directory
    assert {name: user.account for name, user in directory.users.items()} == {"l": "A", "m": "$G"}


def test_nkey_user() -> None:
    directory = make_policy(LeafnodesOptions(users=(LeafUserOptions(nkey="UKEY", account="A"),))).directory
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
def test_versions_compare_numerically(version: str, old: bool) -> None:
    compiled = make_policy(LeafnodesOptions(min_version="2.9.0"))
    assert compiled.is_too_old(version) is old
    assert not make_policy(LeafnodesOptions()).is_too_old(version)


def test_queue_entries_of_a_hub_admit_their_messages() -> None:
    incoming = SubjectPermission(allow=("a q", "b"), deny=("b q", "c"))
    permissions = build_leaf_permissions(
        incoming=incoming, outgoing=None, incoming_denied=(), outgoing_denied=(), responses=None
    )
    assert permissions.publish == SubjectPermission(allow=("a", "b"), deny=("c",))


def test_denied_subjects_accumulate() -> None:
    granted = Permissions(responses=ResponsePermission())
    permissions = build_leaf_permissions(
        incoming=SubjectPermission(allow=("a",), deny=("b",)),
        outgoing=None,
        incoming_denied=("c",),
        outgoing_denied=("d",),
        responses=granted,
    )
    permissions = with_denied(permissions, incoming=JETSTREAM_SUBJECTS, outgoing=JETSTREAM_SUBJECTS)
    assert permissions.publish == SubjectPermission(allow=("a",), deny=("b", "c", *JETSTREAM_SUBJECTS))
    assert permissions.subscribe == SubjectPermission(allow=None, deny=("d", *JETSTREAM_SUBJECTS))
    assert permissions.responses == ResponsePermission()
