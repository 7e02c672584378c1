"""Nodes that return with new addresses, as pods do, are soon healthy, even while DNS still has their old addresses."""

from __future__ import annotations

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.lab import lab_of_hosts
from tests.kit.servers import ServerKind
from tests.topology.layouts import ACCOUNTS
from tests.topology.test_lab import HTTP, NODES, wait_for_cluster

HEALTHY_S = 5


@pytest.mark.parametrize("updates_dns", [True, False], ids=["fresh", "stale"])
@pytest.mark.parametrize("end", ["stopped", "vanished"])
async def test_node_with_a_new_address_is_soon_healthy(tmp_path, end, updates_dns):
    with lab_of_hosts(ServerKind.NATSFLEET, tmp_path, families=(4,)) as lab:
        routes = ", ".join(f'"nats://{lab.host(name)}:6222"' for name in NODES)
        for name in NODES:
            cluster = f"cluster {{ name: C, port: 6222, no_advertise: true, routes: [{routes}] }}"
            lab.start(name, HTTP + ACCOUNTS + lab.jetstream(name) + cluster)
        await wait_for_cluster(lab)
        async with jetstream_client(lab["n1"], "app") as js:
            for number in range(6):
                await js.create_stream_when_ready(f"S{number}", num_replicas=3)
        # With stale records, the second node and the first know only each other's old address.
        for name in ("n3", "n2"):
            if end == "stopped":
                await trio.to_thread.run_sync(lab[name].stop)
            lab.renumber(name, updates_dns=updates_dns)
            lab.kill(name)
            started_s = trio.current_time()
            lab.restart(name)
            await trio.to_thread.run_sync(lab.servers[name].wait_ready)

            async def is_healthy(name=name):
                health, routez = [
                    await trio.to_thread.run_sync(lab.page, name, path) for path in ("/healthz", "/routez")
                ]
                return health["status"] == "ok" and len({each["remote_name"] for each in routez["routes"]}) == 2

            await eventually(is_healthy, within_s=60)
            print(f"{name} was healthy after {(elapsed_s := trio.current_time() - started_s):.1f} s")
            assert elapsed_s < HEALTHY_S
