"""J11: a key is a linearizable register with compare-and-set, read through any node."""

import base64
import os
import re
import signal

import pytest
import trio

from tests.faults.lengths import cycles
from tests.kit.direct_gets import try_direct_get, try_exchange
from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import header_block
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.paused_thread import are_stopped


class Register:
    """Checks linearizability. Revisions order all writes, so no operation may see an older revision than one that
    completed before it began.
    """

    def __init__(self):
        self.values = {}
        self.newest = 0
        self.readers = set()

    def observe(self, revision, value, *, at_least):
        assert revision >= at_least, "a stale read"
        assert self.values.setdefault(revision, value) == value, "two values at one revision"
        self.newest = max(self.newest, revision)

    async def contend(self, cluster, node):
        async def read_and_set():
            before = self.newest
            if message := (await js.try_api("STREAM.MSG.GET.KV", within_s=1, last_by_subj="KV.new")).get("message"):
                revision = message["seq"]
                self.observe(revision, base64.b64decode(message["data"]), at_least=before)
                before, value = self.newest, f"{node} after {revision}".encode()
                expected = header_block(f"Nats-Expected-Last-Subject-Sequence: {revision}")
                reply = await try_exchange(js, "KV.new", value, headers=expected, within_s=1)
                if reply and reply.payload and "error" not in reply.json():
                    assert reply.json()["seq"] == revision + 1, "a write came between the comparison and the set"
                    self.observe(revision + 1, value, at_least=before + 1)
            return True

        async with cluster.client(node) as js:
            await consistently(read_and_set, for_s=float("inf"))

    async def read_directly(self, cluster, node):
        """Read from the node's own replica. Every answer that is no refusal must be linearizable."""
        async with cluster.client(node) as js:
            while True:
                before = self.newest
                answer = await try_direct_get(js, "KV.KV.new", within_s=1)
                if answer and not answer.header.startswith(b"NATS/1.0 503"):
                    revision = int(re.search(rb"Nats-Sequence: (\d+)", answer.header)[1])
                    self.observe(revision, answer.payload, at_least=before)
                    self.readers.add(node)

    async def wait_for_readers(self, nodes):
        self.readers.clear()
        await eventually(lambda: self.readers == set(nodes), within_s=RECOVERY_S, what="a read on every node")

    async def wait_for_progress(self):
        target = self.newest + 10
        await eventually(lambda: self.newest >= target, within_s=RECOVERY_S, what="ten writes")


async def test_j11_key_is_linearizable_across_failovers(fleet):
    cluster, register = JetStreamCluster(fleet).start(), Register()
    await cluster.seed("KV", num_replicas=3, max_msgs_per_subject=1, allow_direct=True)
    for crashes in [False, True] * cycles(1):
        await cluster.wait_healthy()
        async with cluster.client() as js:
            leader = (await eventually(lambda: js.try_api("STREAM.INFO.KV")))["cluster"]["leader"]
        async with trio.open_nursery() as nursery:
            for node in cluster.names:
                nursery.start_soon(register.contend, cluster, node)
                nursery.start_soon(register.read_directly, cluster, node)
            await register.wait_for_readers(cluster.names)
            await register.wait_for_progress()
            pid = fleet[leader].role_pid("nf-jetstream")
            os.kill(pid, signal.SIGSTOP)
            await register.wait_for_progress()
            os.kill(pid, signal.SIGKILL if crashes else signal.SIGCONT)
            await register.wait_for_progress()
            await register.wait_for_readers(cluster.names)
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("reader", ["control plane", "engine"])
async def test_j11_leader_answers_no_message_get_without_a_quorum(fleet, reader):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed("KV", num_replicas=3, max_msgs_per_subject=1)
    await cluster.wait_healthy()
    async with cluster.client() as js:
        leader = (await eventually(lambda: js.try_api("STREAM.INFO.KV")))["cluster"]["leader"]
    other = next(node for node in cluster.names if node != leader)

    async def write(js):
        reply = await try_exchange(js, "KV.new", b"value", within_s=1)
        return reply and reply.payload and "error" not in reply.json() and reply.json()["seq"]

    async with cluster.client(leader) as reading, cluster.client(other) as writing:
        await eventually(lambda: write(writing), within_s=RECOVERY_S, what="a write")
        if reader == "engine":
            await reading.api("STREAM.MSG.GET.KV", last_by_subj="KV.new")
        # The leader cannot tell silent followers from followers that have replaced it and accepted newer writes.
        followers = [fleet[node].role_pid("nf-jetstream") for node in cluster.names if node != leader]
        for follower in followers:
            os.kill(follower, signal.SIGSTOP)
        try:
            await eventually(lambda: are_stopped(followers), what="the followers to stop")
            answer = await reading.try_api("STREAM.MSG.GET.KV", within_s=0.5, last_by_subj="KV.new")
        finally:
            for follower in followers:
                os.kill(follower, signal.SIGCONT)
        assert not answer
        await eventually(lambda: reading.try_api("STREAM.MSG.GET.KV", last_by_subj="KV.new"), within_s=RECOVERY_S)
