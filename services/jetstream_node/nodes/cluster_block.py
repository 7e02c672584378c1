"""What answers say of who has a stream or a consumer (reference: jetstream 7.2). Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.meta.machine import StreamRow
from services.jetstream_node.nodes.roster import peer_id
from services.jetstream_node.subjects import short_hash
from services.shared.wire.times import ZERO_TIME, rfc3339

_LETTERS: Final = {"file": "F", "memory": "M"}


class Surroundings(Struct, frozen=True, kw_only=True):
    """What all blocks have in common. `name_of` names a node by its number."""

    cluster: str
    system_account: str
    name_of: Callable[[int], str]


def cluster_block(
    around: Surroundings, view: Mapping[str, Any], *, group_name: str, since_ns: int
) -> dict[str, Any]:  # fmt: skip
    """The block of something with replicas. `view` is how the group looks from its leader, `since_ns` when that began."""
    block: dict[str, Any] = {"name": around.cluster, "raft_group": group_name}
    if view["leader"]:
        block["leader"] = around.name_of(view["leader"])
        block["leader_since"] = rfc3339(since_ns)
    block |= {"system_account": True, "traffic_account": around.system_account}
    return block | {"replicas": replicas(around, view)}


def block_of_one(around: Surroundings, leader: int) -> dict[str, Any]:
    """The block of something that one node has."""
    return {"name": around.cluster, "leader": around.name_of(leader)}


def block_of_absent(around: Surroundings, peers: Sequence[int]) -> dict[str, Any]:
    """The block of something whose nodes are all away."""
    names = sorted(around.name_of(number) for number in peers)
    away = {"current": False, "offline": True, "active": 0}
    return {"name": around.cluster, "replicas": [{"name": name, **away, "peer": peer_id(name)} for name in names]}


def desired(around: Surroundings, row: StreamRow) -> dict[str, Any]:
    """Where a stream is going, and what it was before; empty while it stays where it is."""
    if row.origin is None:
        return {}
    names = sorted(around.name_of(number) for number in row.peers)
    before = row.origin.config
    placement = {"placement": before["placement"]} if before.get("placement") else {}
    return {
        "desired": {
            "created": row.origin.begun or ZERO_TIME,
            "name": around.cluster,
            "replicas": [{"name": name, "peer": peer_id(name)} for name in names],
            "origin": {"replicas": before["num_replicas"], **placement},
            "status": {"description": "changing the members of the group", "type": "membership"},
        }
    }


def meta_cluster(around: Surroundings, view: Mapping[str, Any], *, nodes: Collection[int]) -> dict[str, Any]:
    """The meta group for monitoring. Nodes that a rescue left out are listed until the operator removes them."""
    size = len(nodes)
    absent = set(nodes) - {view["leader"], *view["voters"], *(other["node"] for other in view["others"])}
    leader = {"leader": around.name_of(view["leader"]), "peer": peer_id(around.name_of(view["leader"]))}
    return {
        "name": around.cluster,
        **(leader if view["leader"] else {}),
        "replicas": replicas(around, view) + block_of_absent(around, list(absent))["replicas"],
        "cluster_size": size,
        "quorum_needed": size // 2 + 1,
        "pending": 0,
        "pending_requests": 0,
        "pending_infos": 0,
        "snapshot": {
            "pending_entries": max(view["commit"] - view["applied"], 0),
            "pending_size": 0,
            "last_time": ZERO_TIME,
        },
    }


def replicas(around: Surroundings, view: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Everybody but the leader, by name."""
    known = {other["node"]: other for other in view["others"]}
    numbers = {*view["voters"], *known} - {view["leader"]}
    found = [_replica(around.name_of(number), known.get(number), votes=number in view["voters"]) for number in numbers]
    return sorted(found, key=lambda each: str(each["name"]))


def _replica(name: str, seen: Mapping[str, Any] | None, *, votes: bool) -> dict[str, Any]:
    """One of them; whoever does not lead knows nothing of the others. Without a vote it has only begun to come."""
    if seen is None:
        return {"name": name, "current": False, "active": 0, "peer": peer_id(name)}
    shown: dict[str, Any] = {"name": name, "current": seen["current"]}
    if not seen["alive"]:
        shown["offline"] = True
    shown["active"] = seen["silent_ns"]
    if seen["lag"] and not seen["current"]:
        shown["lag"] = seen["lag"]
    return shown | {"peer": peer_id(name)} | ({} if votes else {"pending": True})


def group_name(kind: str, config: Mapping[str, Any], group: int, *, replicas: int, consumer: str = "") -> str:
    """What a group is called: `S` for a stream, `C` for a consumer, how many have it, where it is stored, a hash."""
    return f"{kind}-R{replicas}{_LETTERS[config['storage']]}-{short_hash(f'{group} {consumer}')}"


def stream_group(config: Mapping[str, Any], group: int) -> str:
    """What the group of a stream is called."""
    return group_name("S", config, group, replicas=config["num_replicas"])


def consumer_replicas(config: Mapping[str, Any], stream: Mapping[str, Any]) -> int:
    """How many nodes keep the place of a consumer, as answers say (reference: jetstream 7.3)."""
    lasts = config["durable_name"] or stream["retention"] != "limits"
    return config["num_replicas"] or (stream["num_replicas"] if lasts else 1)
