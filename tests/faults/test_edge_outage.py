"""A hub stream sources an edge stream while the leafnode connection is cut and the hub's leader moves."""

import pytest
import trio

from tests.faults.lengths import is_long_run
from tests.kit.eventually import consistently, eventually
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.topology.layouts import ACCOUNTS, remotes, start_hub

RUNS, OUTAGE_S = (10, 30) if is_long_run() else (1, 3)
FAST_PINGS = 'ping_interval: "1s", ping_max: 2\n'


async def move_leader(hub):
    async def leader():
        return (await hub.try_api("STREAM.INFO.ALL")).get("cluster", {}).get("leader")

    async def has_moved():
        return await leader() not in (None, before)

    before = await eventually(leader)
    await hub.api("STREAM.LEADER.STEPDOWN.ALL")
    await eventually(has_moved)


@pytest.mark.parametrize("run", range(RUNS))
async def test_sourced_messages_arrive_once_and_in_order(fleet, run):
    """In even runs the connection times out and its bytes are lost. In odd runs it survives and they arrive late."""
    (port,) = free_ports(1)
    times_out = run % 2 == 0
    async with fault_proxy_to(port) as cable:
        listener = f'leafnodes {{ listen: "127.0.0.1:{port}", advertise: "127.0.0.1:{cable.port}" }}'
        start_hub(fleet, {"n1": listener, "n2": "", "n3": ""})
        link = remotes(f"127.0.0.1:{cable.port}") + FAST_PINGS * times_out
        fleet.start("edge", ACCOUNTS + fleet.jetstream("edge", "domain: edge") + link)
        async with jetstream_client(fleet["n2"], "app") as hub:
            source = {"name": "LOCAL", "external": {"api": "$JS.edge.API"}}
            await hub.create_stream_when_ready("ALL", num_replicas=3, sources=[source])
            sent = []
            async with jetstream_client(fleet["edge"], "app") as edge:

                async def publish():
                    for _ in range(10):
                        sent.append(b"%d" % len(sent))
                        assert (await edge.publish("LOCAL.a", sent[-1]))["seq"] == len(sent)
                    return True

                async def is_sourcing():
                    return await publish() and (await hub.state("ALL"))["messages"]

                await edge.create_stream("LOCAL")
                await eventually(is_sourcing, within_s=30)
                cable.block(BlockedDirection.BOTH)
                before_cut = len(sent)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(move_leader, hub)
                    await consistently(publish, for_s=OUTAGE_S)
                assert (await hub.state("ALL"))["messages"] <= before_cut
                cable.unblock(blackhole_existing=times_out)
                healed_at = trio.current_time()
                await consistently(publish, for_s=1)
            await hub.wait_for_messages("ALL", len(sent), within_s=90)
            print(f"{len(sent)} messages, complete {trio.current_time() - healed_at:.1f} s after the outage")
            await hub.create_consumer("ALL", "C", ack_policy="none")
            await hub.pull("ALL", "C", {"batch": len(sent)})
            assert [(await hub.next_delivery()).payload for _ in sent] == sent
            assert (await hub.state("ALL"))["last_seq"] == len(sent)
