"""What a reload changes of the `leafnodes` block (reference: operations 2.4.1, 4.2). Pure; part of `diff`.

Where leaf nodes are taken stays the same, and what those who are there were told of it. Everybody else may change: who may
connect, and the hubs that are dialled. An entry of `remotes` is the same one as before if it has the same `identity`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from services.shared.config.leaf_urls import shown_leaf_url
from services.shared.config.options.compression import CompressionOptions
from services.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
from services.shared.config.units import format_duration
from services.shared.wire.quote import quote

_NONE: Final = LeafnodesOptions()
_GLOBAL_ACCOUNT: Final = "$G"


def _flag(value: bool) -> str:
    return "true" if value else "false"


_FIXED: Final[tuple[tuple[str, Callable[[LeafnodesOptions], str]], ...]] = (
    ("Host", lambda leafnodes: leafnodes.host if leafnodes.port else ""),
    ("Port", lambda leafnodes: str(leafnodes.port)),
    ("Advertise", lambda leafnodes: leafnodes.advertise),
    ("NoAdvertise", lambda leafnodes: _flag(leafnodes.no_advertise)),
    ("MinVersion", lambda leafnodes: leafnodes.min_version),
    ("IsolateLeafnodeInterest", lambda leafnodes: _flag(leafnodes.isolate)),
)


def refuse_leafnodes(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> str:
    """Why a running node cannot take the block over; empty when it can."""
    for name, shown in _FIXED:
        before, after = shown(old or _NONE), shown(new or _NONE)
        if before != after:
            return f'config reload not supported for LeafNode: field "{name}": old={before}, new={after}'
    return ""


def leafnode_lines(old: LeafnodesOptions | None, new: LeafnodesOptions | None) -> Iterator[str]:
    """What the log says of the change. Hubs that are new say so themselves when they are dialled."""
    before, after = old or _NONE, new or _NONE
    if _admission(before) != _admission(after):
        yield "Reloaded: LeafNode authorization"
    if before.compression != after.compression:
        yield f"Reloaded: LeafNode Compression value is: {_show_compression(after.compression)}"
    for name, was, now in (
        ("ReconnectInterval", before.reconnect_ns, after.reconnect_ns),
        ("DialTimeout", before.dial_timeout_ns, after.dial_timeout_ns),
        ("WriteDeadline", before.write_deadline_ns, after.write_deadline_ns),
    ):
        if was != now:
            yield f"Reloaded: LeafNode {name} value is: {format_duration(now)}"
    if before.write_timeout != after.write_timeout:
        yield f"Reloaded: LeafNode WriteTimeout value is: {after.write_timeout}"
    if before.tls != after.tls:
        yield "Reloaded: LeafNode tls"
    wanted = {remote.identity: remote for remote in after.remotes}
    for remote in before.remotes:
        yield from _remote_lines(remote, wanted.get(remote.identity))


def _admission(leafnodes: LeafnodesOptions) -> tuple[object, ...]:
    return leafnodes.users, leafnodes.account, leafnodes.auth_timeout_ns


def _remote_lines(old: RemoteOptions, new: RemoteOptions | None) -> Iterator[str]:
    urls = " ".join(quote(shown_leaf_url(url)) for url in old.urls)
    name = f"Reloaded: LeafNode Remote urls=[{urls}], account={quote(old.account or _GLOBAL_ACCOUNT)}"
    if new is None:
        yield f"{name} removed"
        return
    if old.compression != new.compression:
        yield f"{name} Compression value is: {_show_compression(new.compression)}"
    if old.disabled != new.disabled:
        yield f"{name} Disabled value is: {_flag(new.disabled)}"
    others = [
        field_name.removesuffix("_ns")
        for field_name in RemoteOptions.__struct_fields__
        if field_name not in ("compression", "disabled") and getattr(old, field_name) != getattr(new, field_name)
    ]
    if others:
        yield f"{name} changed: {', '.join(others)}"


def _show_compression(compression: CompressionOptions) -> str:
    thresholds = compression.rtt_thresholds_ns if compression.mode == "s2_auto" else ()
    return f"{{{compression.mode} [{' '.join(map(format_duration, thresholds))}]}}"
