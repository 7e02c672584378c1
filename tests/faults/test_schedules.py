"""Each occurrence of a schedule is stored exactly once, across step-downs, kills and restarts."""

from __future__ import annotations

import base64
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import trio

from tests.faults.lengths import cycles
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block, jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.servers import ServerKind, running_server

WAIT_S = 60
SCHEDULES_PER_FAULT = 40
STREAM = {"allow_msg_schedules": True, "allow_rollup_hdrs": True}


async def call(js: JetStreamClient, endpoint: str, **params: Any) -> dict[str, Any]:
    return await eventually(partial(js.try_api, endpoint, **params), within_s=WAIT_S)


async def add_schedule(js: JetStreamClient, name: str, pattern: str) -> None:
    headers = header_block(f"Nats-Schedule: {pattern}", f"Nats-Schedule-Target: S.out.{name}", f"Nats-Msg-Id: {name}")

    async def is_stored() -> bool:
        with trio.move_on_after(2):
            response = await js.request(f"S.plan.{name}", headers=headers)
            return bool(response.payload and response.json()["seq"])
        return False

    await eventually(is_stored, within_s=WAIT_S)


async def inject_fault(cluster: JetStreamCluster, cycle: int) -> None:
    leader = await cluster.wait_for_new_leader("S", via="n1", excluding=())
    other = next(name for name in cluster.names if name != leader)
    if cycle % 3 == 0:
        await cluster.transfer_leadership("S", to=other, via=other)
    else:
        victims = [leader] if cycle % 3 == 1 else cluster.names
        await cluster.kill(*victims)
        await cluster.start(*victims)


async def test_schedules_fire_once_across_faults(tmp_path: Path) -> None:
    names = []
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3, **STREAM)
            await add_schedule(js, "every", "@every 1s")
        for cycle in range(3 * cycles(1)):
            async with cluster.client("n1") as js:
                for number in reversed(range(SCHEDULES_PER_FAULT)):
                    names.append(f"{cycle}-{number}")
                    due = datetime.now(UTC) + timedelta(milliseconds=number**2)
                    await add_schedule(js, names[-1], f"@at {due.isoformat()}")
            await inject_fault(cluster, cycle)
        recovered = datetime.now(UTC)
        async with cluster.client("n1") as js:
            fired: dict[str, list[dict[str, Any]]] = defaultdict(list)
            message: dict[str, Any] = {"seq": 0}
            with trio.fail_after(WAIT_S + len(names)):
                while len(fired) <= len(names) or datetime.fromisoformat(fired["every"][-1]["time"]) < recovered:
                    response = await call(js, "STREAM.MSG.GET.S", seq=message["seq"] + 1, next_by_subj="S.out.*")
                    message = response["message"]
                    fired[message["subject"].removeprefix("S.out.")].append(message)
            counts = (await call(js, "STREAM.INFO.S", subjects_filter=">"))["state"]["subjects"]
    del counts["S.out.every"]
    assert counts == {"S.plan.every": 1} | {f"S.out.{name}": 1 for name in names}
    for earlier, later in pairwise(fired["every"]):
        announced = base64.b64decode(earlier["hdrs"]).split()[-1].decode()
        assert datetime.fromisoformat(later["time"]) >= datetime.fromisoformat(announced)


async def test_schedule_waits_for_storage() -> None:
    config = "jetstream { store_dir: $FOLDER/js, max_mem: 10K }"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server) as js:
        await js.create_stream("S", storage="memory", **STREAM)
        await js.publish("S.filler", bytes(5000))
        await js.publish("S.s", bytes(3000), "Nats-Schedule: @at 2001-01-01T00:00:00Z", "Nats-Schedule-Target: S.t")
        await eventually(lambda: "the schedules of stream S are delayed: insufficient resources" in server.log_text())
        assert (await js.state("S"))["last_seq"] == 2
        await js.api("STREAM.PURGE.S", filter="S.filler")
        assert (await call(js, "STREAM.MSG.GET.S", last_by_subj="S.t"))["message"]["seq"] == 3
