"""J7: overlapping updates, moves and removals, while nodes stop and return, lose nothing and end as they are reported.

Set `FAULT_CYCLES=20` for twenty runs of each cluster size, and `FAULT_SEED` for other runs.
"""

from __future__ import annotations

import json
import os
import random
from contextlib import suppress

import pytest
import trio

from tests.cluster.jetstream.test_placement import ACCOUNTS, get_peer_names, is_settled
from tests.faults.lengths import cycles
from tests.faults.test_stream_faults import Publisher, check_no_loss, read_stored
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.system_client import system_client

STEPS = 20
SETTLE_TIMEOUT_S = 60
TAGS = {f"n{number}": f'"n{number}", "any"' for number in range(1, 6)}
OPERATIONS = ("update", "update", "scale", "scale", "move", "cancel", "remove", "evacuate", "step down", "node", "node")


class Operator:
    """Sends random requests through n1. At most one other node is down, so a stream never loses a quorum of its copies."""

    def __init__(self, cluster, js, rng):
        self.cluster, self.js, self.rng = cluster, js, rng
        self.config = {"name": "KEPT", "subjects": ["KEPT.>", "extra.0"], "max_msg_size": 100, "num_replicas": 3}
        self.possible_numbers = {0}
        """The updates whose subject and limit the stream may have."""
        self.history = []

    async def request(self, call, **params):
        """Return the description of the error, which is empty on success."""
        error = "the outcome of the request is unknown"
        with suppress(AssertionError):  # no response in time
            message = await self.js.request(
                f"$JS.API.{call}", json.dumps(params).encode() if params else b"", within_s=6
            )
            error = message.json().get("error", {}).get("description", "") if message.payload else "no responders"
        self.history.append((call, params, error))
        return error

    async def update(self, number, **changes):
        info = await self.js.try_api("STREAM.INFO.KEPT", within_s=0.5)
        self.config |= {key: info["config"].get(key) for key in ("num_replicas", "placement") if info}
        config = self.config | {"subjects": ["KEPT.>", f"extra.{number}"], "max_msg_size": 100 + number} | changes
        error = await self.request("STREAM.UPDATE.KEPT", **config)
        if not error or "is recorded" in error:
            self.config, self.possible_numbers = config, {number}
        elif "is unknown" in error:
            self.possible_numbers.add(number)

    async def step(self, number):
        cluster, rng = self.cluster, self.rng
        node = rng.choice(cluster.names)
        match rng.choice(OPERATIONS):
            case "update":
                await self.update(number)
            case "scale":
                await self.update(number, num_replicas=rng.choice((1, 2, 3, 3, len(cluster.names))))
            case "move":
                await self.update(number, placement={"tags": [rng.choice(("any", f"!{node}", node))]})
            case "cancel":
                await self.request("STREAM.CANCEL_MOVE.KEPT")
            case "remove":
                await self.request(f"STREAM.PEER.{rng.choice(('REMOVE', 'EVACUATE'))}.KEPT", peer=node)
            case "step down":
                await self.request("STREAM.LEADER.STEPDOWN.KEPT")
            case "evacuate":
                async with system_client(cluster.servers["n1"]) as system:
                    response = await system.request_with_retry(
                        "$JS.API.SERVER.EVACUATE", b'{"peer":"%b"}' % node.encode(), within_s=30
                    )
                self.history.append(("SERVER.EVACUATE", node, response.get("error")))
            case "node":
                await self.toggle(rng.choice(cluster.names[1:]))

    async def toggle(self, node):
        """Start the node that is down, or else stop this one."""
        if down := set(self.cluster.names) - self.cluster.servers.keys():
            await self.cluster.start(*down)
        elif node:
            await self.rng.choice((self.cluster.kill, self.cluster.stop))(node)
        self.history.append(("start", down) if down else ("stop", node))

    async def settle(self):
        """Return the stream's info once all its replicas are current. An evacuation without a spare node is cancelled."""
        await self.toggle(None)

        async def poll():
            if not (info := await self.js.try_api("STREAM.INFO.KEPT")):
                return None
            if info["cluster"].get("desired", {}).get("status", {}).get("type") == "blocked":
                await self.request("STREAM.CANCEL_MOVE.KEPT")
            is_complete = len(get_peer_names(info)) == info["config"]["num_replicas"]
            is_current = all(replica["current"] for replica in info["cluster"].get("replicas", []))
            return is_settled(info) and is_complete and is_current and info

        return await eventually(poll, within_s=SETTLE_TIMEOUT_S, what="the stream to settle")


async def check_enforced(js, number):
    """The leader must take the reported subject and no earlier one, and messages of up to the reported size."""
    await js.wait_for_stream_interest("KEPT.a")
    assert (await js.publish(f"extra.{number}", b"x" * (101 + number)))["error"]["err_code"] == 10054
    stored = await js.publish(f"extra.{number}", b"x" * (100 + number))
    await js.api("STREAM.MSG.DELETE.KEPT", seq=stored["seq"], no_erase=True)
    for other in set(range(STEPS + 1)) - {number}:
        assert not (await js.request(f"extra.{other}")).payload


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("run", range(cycles(1)))
async def test_j7_overlapping_operations_end_as_reported(tmp_path, nodes, run):
    seed = int(os.environ.get("FAULT_SEED") or 0) + run
    async with (
        jetstream_cluster(tmp_path, count=nodes, more=ACCOUNTS, tags=TAGS) as cluster,
        cluster.client("n1") as js,
    ):
        operator, publisher = Operator(cluster, js, random.Random(f"{seed} {nodes}")), Publisher(cluster.servers["n1"])
        await js.api("STREAM.CREATE.KEPT", **operator.config)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(publisher.run)
                for number in range(1, STEPS + 1):
                    await operator.step(number)
                nursery.cancel_scope.cancel()
            info = await operator.settle()
        finally:
            print(f"seed {seed}", *operator.history, sep="\n")
        number = info["config"]["max_msg_size"] - 100
        assert number in operator.possible_numbers and info["config"]["subjects"] == ["KEPT.>", f"extra.{number}"]
        for peer in sorted(get_peer_names(info)):
            await cluster.transfer_leadership("KEPT", to=peer, via="n1")
            await check_enforced(js, number)
        check_no_loss(await read_stored(cluster.servers["n1"]), publisher.acked)
