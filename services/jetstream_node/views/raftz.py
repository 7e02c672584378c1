"""The groups of several nodes that this one belongs to (reference: operations 6.14). Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.nodes.cluster_block import Surroundings
from services.jetstream_node.nodes.roster import peer_id
from services.shared.wire.times import duration_text, rfc3339

MEMBERS: Final = {"account": "string", "group": "string"}
"""The options of a request, with their types."""
META_NAME: Final = "_meta_"


class Group(Struct, frozen=True, kw_only=True):
    """A group, as tools name it, how it looks from here (`StreamThread.group_view`), and since when it has its leader."""

    account: str
    name: str
    view: Mapping[str, Any]
    since_ns: int


def raftz(around: Surroundings, groups: Sequence[Group], options: Mapping[str, Any], *, me: int) -> dict[str, Any]:
    """The groups of one account, by name; without one those of the system account. Empty where there are none."""
    account = options.get("account") or around.system_account
    wanted = options.get("group")
    shown = {
        group.name: _group(around, group, me=me)
        for group in sorted(groups, key=lambda each: each.name)
        if group.account == account and wanted in (None, "", group.name)
    }
    return {account: shown} if shown else {}


def _group(around: Surroundings, group: Group, *, me: int) -> dict[str, Any]:
    view = group.view

    def peer(number: int) -> str:
        return peer_id(around.name_of(number))

    leader, voters = view["leader"], view["voters"]
    floor, last = view["floor"], view["last"]
    return {
        "id": peer(me),
        "state": "LEADER" if leader == me else "FOLLOWER",
        "size": len(voters),
        "quorum_needed": len(voters) // 2 + 1,
        "committed": view["commit"],
        "applied": view["applied"],
        **({"leader": peer(leader)} if leader else {}),
        **({"leader_since": rfc3339(group.since_ns)} if leader == me else {}),
        "ever_had_leader": view["term"] > 0,
        "term": view["term"],
        **({"voted_for": peer(view["vote"])} if view["vote"] else {}),
        "pterm": view["last_term"],
        "pindex": last,
        "system_account": True,
        "traffic_account": around.system_account,
        "wal": {"messages": last - floor, "first_seq": floor + 1, "last_seq": last},
        "peers": {peer(number): _peer(around, number, view) for number in sorted(voters) if number != me},
    }


def _peer(around: Surroundings, number: int, view: Mapping[str, Any]) -> dict[str, Any]:
    """Another member; only who leads knows how far the others are."""
    seen = next((other for other in view["others"] if other["node"] == number), None)
    known: dict[str, Any] = {"name": around.name_of(number), "known": True}
    if seen is None:
        return known
    replicated = {"last_replicated_index": view["last"] - seen["lag"]}
    return known | replicated | {"last_seen": duration_text(seen["silent_ns"])}
