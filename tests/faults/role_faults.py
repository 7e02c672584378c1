"""Faults injected into the JetStream process of a cluster node."""

from __future__ import annotations

import os
import signal
from contextlib import suppress

import trio

from tests.faults.test_stream_faults import role_pid
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster


async def kill_jetstream_role(cluster: JetStreamCluster, node: str) -> None:
    """Kill a node's JetStream process. Its supervisor restarts it."""
    victim = role_pid(cluster.servers[node])
    if victim:
        with suppress(ProcessLookupError):
            os.kill(victim, signal.SIGKILL)


async def pause_jetstream_role(cluster: JetStreamCluster, node: str, *, stream: str) -> None:
    """Pause a node's JetStream process until another node leads `stream`."""
    victim = role_pid(cluster.servers[node])
    if not victim:
        return
    os.kill(victim, signal.SIGSTOP)
    try:
        with trio.move_on_after(CONVERGE_TIMEOUT_S):
            await cluster.wait_for_new_leader(stream, via="n1", excluding=("", node))
    finally:
        with suppress(ProcessLookupError):
            os.kill(victim, signal.SIGCONT)


async def fail_leader(cluster: JetStreamCluster, stream: str, *, cycle: int) -> None:
    """Kill the stream's leader in even cycles and pause it in odd ones."""
    leader = await cluster.wait_for_new_leader(stream, via="n1", excluding=("",))
    if cycle % 2 == 0:
        await kill_jetstream_role(cluster, leader)
    else:
        await pause_jetstream_role(cluster, leader, stream=stream)


async def wait_for_jetstream_roles(cluster: JetStreamCluster) -> None:
    """Wait until every node has a running JetStream process."""
    await eventually(lambda: all(role_pid(server) for server in cluster.servers.values()), what="all processes to run")
