"""Consumers in a backup, and the orders that put them back. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final, TypeAlias

from services.jetstream_node.backup.archive import CONSUMERS, MAGIC, STATE, entry
from services.jetstream_node.consumers.config import consumer_config, shown_consumer

JsonObject: TypeAlias = Mapping[str, Any]
_FROM_START: Final = {"deliver_policy": "all", "opt_start_seq": 0, "opt_start_time": "", "inactive_threshold": 0}


def archive_head(state: JsonObject, views: list[JsonObject]) -> bytes:
    """What comes before the messages: the stream's state, and its consumers as the stream thread shows them."""
    heads = []
    for view in views:
        config = consumer_config(view["config"])
        places = {
            name: {member: view[name][member] for member in ("consumer_seq", "stream_seq")}
            for name in ("delivered", "ack_floor")
        }
        if not config["direct"]:
            about = json.dumps({"config": shown_consumer(config), "state": places})
            heads.append(entry(f"{CONSUMERS}{view['name']}", about.encode()))
    return MAGIC + entry(STATE, json.dumps({**state, "consumer_count": len(heads)}).encode()) + b"".join(heads)


def restoring_orders(consumers: Mapping[str, JsonObject], *, now: str) -> Iterator[JsonObject]:
    """Each consumer resumes at its first unacknowledged message, whatever its deliver policy.

    All are first created at the start of the stream, where any position may be set and an interest stream keeps everything.
    """
    configs = {name: consumer_config(about["config"]) for name, about in consumers.items()}
    for name, config in configs.items():
        yield {"create_consumer": {"name": name, "config": shown_consumer(config | _FROM_START), "created": now}}
    for name, config in configs.items():
        yield {"reset": {"name": name, "seq": _first_unacknowledged(consumers[name]["state"])}}
        yield {"create_consumer": {"name": name, "config": shown_consumer(config), "created": now}}


def _first_unacknowledged(state: JsonObject) -> int:
    """nats-server lists pending messages, and leaves the floor at 0 until the first acknowledgement."""
    if state.get("pending"):
        return min(map(int, state["pending"]))
    return int(state["ack_floor" if state["delivered"]["consumer_seq"] else "delivered"]["stream_seq"]) + 1
