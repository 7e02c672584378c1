"""Reloading the `leafnodes` block."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, LeafUserOptions, RemoteOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.reload.diff import ReloadAccepted, ReloadRejected, diff_options

OTHER = "nats://u:s3cret@127.0.0.1:1"
REMOTE = RemoteOptions(urls=(OTHER, "nats://two:7422"), account="A", nkey_seed="s3cret")
LISTENING = LeafnodesOptions(host="h", port=7422, remotes=(REMOTE,))


def outcome(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> ReloadAccepted | ReloadRejected:
    return diff_options(old=Options(leafnodes=old), new=Options(leafnodes=new))


def lines(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> list[str]:
    accepted = outcome(old, new)
    assert isinstance(accepted, ReloadAccepted)
    return [line for line in accepted.lines if "LeafNode" in line]


def another(value: object) -> object:
    """Return a different value of the same type."""
    match value:
        case bool():
            return not value
        case int():
            return value + 1
        case str():
            return value + "x"
        case tuple():
            return (*value, LeafUserOptions(user="x") if not value else replace(REMOTE, account="B"))
        case None:
            return TlsOptions()
        case _:
            return replace(value, **{value.__struct_fields__[0]: "x"})


def test_every_change_is_logged_or_rejected() -> None:
    for field_name in LeafnodesOptions.__struct_fields__:
        value = 5 if field_name == "auth_timeout_ns" else another(getattr(LISTENING, field_name))
        changed = replace(LISTENING, **{field_name: value})
        result = outcome(LISTENING, changed)
        if field_name == "remotes":  # Only removals are logged.
            assert lines(changed, LISTENING)
        else:
            assert isinstance(result, ReloadRejected) or lines(LISTENING, changed), field_name


def test_remote_log_lines_omit_secrets() -> None:
    name = 'Reloaded: LeafNode Remote urls=["nats://127.0.0.1:1" "nats://two:7422"], account="A"'
    assert lines(LISTENING, replace(LISTENING, remotes=())) == [f"{name} removed"]
    assert lines(replace(LISTENING, remotes=()), LISTENING) == []
    other = replace(REMOTE, disabled=True, hub=True, first_info_timeout_ns=5)
    assert lines(LISTENING, replace(LISTENING, remotes=(other,))) == [
        f"{name} Disabled value is: true",
        f"{name} changed: hub, first_info_timeout",
    ]
    assert lines(LISTENING, replace(LISTENING, remotes=(replace(REMOTE, nkey_seed="n3w"),))) == [f"{name} removed"]


def test_block_without_listener_can_be_added_or_removed() -> None:
    dialling = LeafnodesOptions(remotes=(REMOTE,))
    assert isinstance(outcome(None, dialling), ReloadAccepted) and isinstance(outcome(dialling, None), ReloadAccepted)
    assert isinstance(outcome(None, LISTENING), ReloadRejected) and isinstance(outcome(LISTENING, None), ReloadRejected)
    assert isinstance(outcome(LISTENING, replace(LISTENING, port=-1)), ReloadAccepted)
