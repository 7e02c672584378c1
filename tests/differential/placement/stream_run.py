"""Applies the steps of one run to its stream on one kind of server, and checks what has become of the stream."""

from __future__ import annotations

import base64
from typing import Any, NamedTuple

import trio

from tests.cluster.jetstream.test_placement import get_peer_names
from tests.differential import tiering
from tests.differential.placement.generation import ROUNDS, Step
from tests.differential.placement.requests import NO_RESPONSE, Requester, error_code
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster

SETTLE_TIMEOUT_S = 60
NUMBERS = range(2 * ROUNDS + 1)
MESSAGES_MIN = 6 * ROUNDS
"""The lowest `max_msgs`. A run publishes fewer before its final check."""
MESSAGE_TOO_LARGE = 10054


class Situation(NamedTuple):
    """Everything that the response to a step should depend on."""

    kind: str
    replicas: int
    wanted_replicas: int
    target: str
    has_placement: bool
    nodes: int
    down: str
    """The role of the node that is down, if one is."""


class Outcome(NamedTuple):
    """`situation` is None if the stream was changing or had no leader, because the response then depends on timing."""

    situation: Situation | None
    code: int


class StreamRun:
    """At most one node is down at a time, so no operation may lose an acknowledged message."""

    def __init__(self, name: str, cluster: JetStreamCluster, js: Requester) -> None:
        self.name = name
        self._cluster = cluster
        self._js = js
        self._layout: dict[str, Any] = {}
        self._acked: dict[int, bytes] = {}
        self._published = 0
        self.possible_numbers = {0}
        """The updates whose subject and limits the stream may have."""
        self.history: list[str] = []

    def _config(self, number: int) -> dict[str, Any]:
        return {
            "name": self.name,
            "subjects": [f"{self.name}.kept.*", f"{self.name}.extra.{number}"],
            "max_msg_size": 100 + number,
            "max_msgs": MESSAGES_MIN + number,
            "max_msgs_per_subject": 1 + number % 4,
        }

    def _build_request(self, number: int) -> dict[str, Any]:
        config = self._config(number)
        return tiering.add_tier_to_stream(config) if tiering.is_on() else config

    async def _info(self, **options: Any) -> dict[str, Any]:
        info = await self._js.api(f"STREAM.INFO.{self.name}", within_s=2, **options)
        return {} if error_code(info) else info

    async def create(self, step: Step) -> None:
        self._layout = {"num_replicas": step.replicas}
        consumer = {"stream_name": self.name, "config": {"durable_name": "C", "ack_policy": "explicit"}}
        await self._insist(f"STREAM.CREATE.{self.name}", **self._build_request(0), **self._layout)
        await self._insist(f"CONSUMER.CREATE.{self.name}.C", **consumer)

    async def _insist(self, call: str, **params: Any) -> dict[str, Any]:
        async def attempt() -> dict[str, Any] | None:
            response = await self._js.api(call, **params)
            return None if error_code(response) else response

        return await eventually(attempt, within_s=30, what=call)

    async def _publish(self) -> None:
        for _ in range(3):
            self._published += 1
            payload = b"%d" % self._published
            ack = await self._js.request(f"{self.name}.kept.{self._published}", payload, within_s=1)
            if error_code(ack):
                return
            assert self._acked.setdefault(ack["seq"], payload) == payload, f"sequence {ack['seq']} was given twice"

    async def apply(self, step: Step) -> Outcome:
        """Send a step and its follower while messages are published. Return the outcome of the first."""
        async with trio.open_nursery() as nursery:
            info = await self._info()
            nursery.start_soon(self._publish)
            outcome = await self._send(step, info)
            if step.then is not None:
                await self._send(step.then, await self._info())
        return outcome

    def _find_roles(self, info: dict[str, Any]) -> dict[str, str]:
        """Return the role of each node."""
        leader, peers = info.get("cluster", {}).get("leader"), get_peer_names(info)
        roles = {name: "follower" if name in peers else "outsider" for name in self._cluster.names}
        roles |= {name: f"down {role}" for name, role in roles.items() if name not in self._cluster.servers}
        return roles | ({leader: "leader"} if leader else {})

    async def _send(self, step: Step, info: dict[str, Any]) -> Outcome:
        if info:
            self._layout = {key: info["config"].get(key) for key in ("num_replicas", "placement")}
        roles = self._find_roles(info)
        node = next((name for name, role in roles.items() if role.startswith(step.role)), "n1")
        situation = Situation(
            kind=step.kind,
            replicas=self._layout["num_replicas"],
            wanted_replicas=step.replicas if step.kind == "scale" else 0,
            target=roles[node] if step.kind in ("move", "remove", "evacuate") else "",
            has_placement=bool(self._layout.get("placement")),
            nodes=len(roles),
            down=next((role for role in roles.values() if role.startswith("down")), ""),
        )
        is_steady = bool(info) and _is_steady(info) and self._excludes_running_outsider(roles)
        if step.kind in ("update", "scale", "move"):
            changes = {"scale": {"num_replicas": step.replicas}, "move": {"placement": {"tags": [f"!{node}"]}}}
            response = await self._update(step.number, self._layout | changes.get(step.kind, {}))
        elif step.kind in ("remove", "evacuate"):
            response = await self._js.api(f"STREAM.PEER.{step.kind.upper()}.{self.name}", peer=node)
        else:
            call = "CANCEL_MOVE" if step.kind == "cancel" else "LEADER.STEPDOWN"
            response = await self._js.api(f"STREAM.{call}.{self.name}")
        self.history.append(f"{step.number} {node} {situation} steady={is_steady} {response.get('error', 'ok')}")
        return Outcome(situation if is_steady else None, error_code(response))

    def _excludes_running_outsider(self, roles: dict[str, str]) -> bool:
        """Return whether the placement, if there is one, is the kind that a `Situation` describes completely."""
        tags = (self._layout.get("placement") or {}).get("tags", [])
        return all(roles[tag.removeprefix("!")] == "outsider" for tag in tags)

    async def _update(self, number: int, layout: dict[str, Any]) -> dict[str, Any]:
        response = await self._js.api(f"STREAM.UPDATE.{self.name}", **self._build_request(number), **layout)
        description = response.get("error", {}).get("description", "")
        if not error_code(response) or "is recorded" in description:
            self.possible_numbers, self._layout = {number}, layout
        elif error_code(response) == NO_RESPONSE or "is unknown" in description:
            self.possible_numbers.add(number)
        return response

    async def check(self) -> int:
        """Check the stream once all nodes run, and return the number of its configuration."""
        info = await eventually(self._poll_settled, within_s=SETTLE_TIMEOUT_S, what="the stream to settle")
        number = info["config"]["max_msg_size"] - 100
        assert number in self.possible_numbers, f"update {number} is in force instead of one of {self.possible_numbers}"
        assert info["config"] | self._config(number) == info["config"], f"the configuration is mixed: {info['config']}"
        tags = (info["config"].get("placement") or {}).get("tags", [])
        peers = sorted(get_peer_names(info))
        assert not {f"!{peer}" for peer in peers} & set(tags), f"the stream is on {peers} in spite of {tags}"
        for peer in peers:
            await self._lead_from(peer)
            await self._check_messages()
            await self._insist(f"CONSUMER.INFO.{self.name}.C")
        for peer in peers:
            await self._lead_from(peer)
            await self._check_enforced(peer, number)
        return number

    async def _poll_settled(self) -> dict[str, Any] | None:
        """A change that waits for a spare node is cancelled."""
        if not (info := await self._info()):
            return None
        self.history[-1:] = [self.history[-1].partition("\n")[0] + f"\nlast seen: {info['cluster']}"]
        if info["cluster"].get("desired", {}).get("status", {}).get("type") == "blocked":
            await self._js.api(f"STREAM.CANCEL_MOVE.{self.name}")
        is_current = all(replica["current"] for replica in info["cluster"].get("replicas", []))
        return info if _is_steady(info) and is_current else None

    async def _lead_from(self, peer: str) -> None:
        async def is_leader() -> bool:
            if (await self._info()).get("cluster", {}).get("leader") == peer:
                return True
            await self._js.api(f"STREAM.LEADER.STEPDOWN.{self.name}", within_s=2, placement={"preferred": peer})
            return False

        await eventually(is_leader, within_s=60, what=f"{peer} to lead")

    async def _check_messages(self) -> None:
        for seq, payload in self._acked.items():
            stored = await self._js.api(f"STREAM.MSG.GET.{self.name}", seq=seq)
            assert base64.b64decode(stored.get("message", {}).get("data", "")) == payload, f"lost {seq}: {stored}"

    async def _check_enforced(self, peer: str, number: int) -> None:
        """The leader must take only the reported subjects, and keep to the reported size and counts."""
        config, extra = self._config(number), f"{self.name}.extra.{number}"

        async def is_too_large() -> bool:
            return error_code(await self._js.request(extra, b"x" * (config["max_msg_size"] + 1))) == MESSAGE_TOO_LARGE

        await eventually(is_too_large, what=f"{peer} to refuse a message above max_msg_size")
        for other in set(NUMBERS) - {number}:
            ack = await self._js.request(f"{self.name}.extra.{other}")
            assert error_code(ack) < 0, f"{peer} takes the subject of update {other}: {ack}"
        missing = config["max_msgs"] - (await self._insist(f"STREAM.INFO.{self.name}"))["state"]["messages"]
        for subject in [f"{self.name}.kept.{peer}-{at}" for at in range(missing + 2)] + [extra] * 5:
            ack = await self._js.request(subject, b"x" * config["max_msg_size"])
            assert not error_code(ack), f"{peer} refuses {subject}: {ack}"
        state = (await self._insist(f"STREAM.INFO.{self.name}", subjects_filter=extra))["state"]
        counts = state["messages"], state["subjects"][extra]
        assert counts == (config["max_msgs"], config["max_msgs_per_subject"]), f"{peer} keeps {counts} with {config}"


def _is_steady(info: dict[str, Any]) -> bool:
    cluster = info["cluster"]
    is_complete = len(get_peer_names(info)) == info["config"]["num_replicas"]
    return bool(cluster.get("leader")) and "desired" not in cluster and is_complete
