"""Reload rules for the `leafnodes` block.

The listener and the settings advertised to connected leafnodes cannot change. Authorization and remotes can. Remotes
are matched by `identity`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from natsfleet.shared.config.options.cluster import CompressionOptions
from natsfleet.shared.config.options.fields import Logged, Restart
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
from natsfleet.shared.config.reload.changes import Changes, RefusedChangeError, format_refusal
from natsfleet.shared.config.units import format_bool
from natsfleet.shared.config.urls import redact_url
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

_NONE: Final = LeafnodesOptions()
_GLOBAL_ACCOUNT: Final = "$G"


def check_leafnodes_reload(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> None:
    """Raise RefusedChangeError if the change needs a restart."""
    before, after = old or _NONE, new or _NONE
    if _listen_host(before) != _listen_host(after):
        raise _refuse("Host", _listen_host(before), _listen_host(after))
    for change in Changes(before, after, kind=Restart).take_rest():
        raise _refuse(change.name, change.format_value(change.old), change.format_value(change.new))


def _listen_host(leafnodes: LeafnodesOptions) -> str:
    return leafnodes.host if leafnodes.port else ""


def _refuse(name: str, old: str, new: str) -> RefusedChangeError:
    return RefusedChangeError(format_refusal(f'LeafNode: field "{name}"', old, new))


def leafnode_lines(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> Iterator[str]:
    """Yield log lines for the changes. New remotes are logged later, when they connect."""
    before, after = old or _NONE, new or _NONE
    if _auth_options(before) != _auth_options(after):
        yield "Reloaded: LeafNode authorization"
    if before.compression != after.compression:
        yield f"Reloaded: LeafNode Compression value is: {_format_compression(after.compression)}"
    for change in Changes(before, after, kind=Logged).take_rest():
        yield f"Reloaded: LeafNode {change.name} value is: {change.format_value(change.new)}"
    if before.tls != after.tls:
        yield "Reloaded: LeafNode tls"
    new_remotes = {remote.identity: remote for remote in after.remotes}
    for remote in before.remotes:
        yield from _remote_lines(remote, new_remotes.get(remote.identity))


def _auth_options(leafnodes: LeafnodesOptions) -> tuple[object, ...]:
    return leafnodes.users, leafnodes.account, leafnodes.auth_timeout_ns


def _remote_lines(old: RemoteOptions, new: RemoteOptions | None) -> Iterator[str]:
    urls = " ".join(quote(redact_url(url)) for url in old.urls)
    name = f"Reloaded: LeafNode Remote urls=[{urls}], account={quote(old.account or _GLOBAL_ACCOUNT)}"
    if new is None:
        yield f"{name} removed"
        return
    if old.compression != new.compression:
        yield f"{name} Compression value is: {_format_compression(new.compression)}"
    if old.disabled != new.disabled:
        yield f"{name} Disabled value is: {format_bool(new.disabled)}"
    others = [
        field_name.removesuffix("_ns")
        for field_name in RemoteOptions.__struct_fields__
        if field_name not in ("compression", "disabled") and getattr(old, field_name) != getattr(new, field_name)
    ]
    if others:
        yield f"{name} changed: {', '.join(others)}"


def _format_compression(compression: CompressionOptions) -> str:
    thresholds = compression.rtt_thresholds_ns if compression.mode == "s2_auto" else ()
    return f"{{{compression.mode} [{' '.join(map(format_go_duration, thresholds))}]}}"
