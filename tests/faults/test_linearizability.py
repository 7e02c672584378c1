"""J11: a key is a linearizable register with compare-and-set, read through any node."""

import base64
import os
import signal

import trio

from tests.durability.operated import RECOVERY_S, OperatedCluster, try_request
from tests.faults.lengths import cycles
from tests.kit.eventually import consistently, eventually


class Register:
    """Checks linearizability. Revisions order all writes, so no operation may see an older revision than one that
    completed before it began.
    """

    def __init__(self):
        self.values = {}
        self.newest = 0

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
                reply = await try_request(js, "KV.new", value, f"Nats-Expected-Last-Subject-Sequence: {revision}")
                if reply and reply.payload and "error" not in reply.json():
                    assert reply.json()["seq"] == revision + 1, "a write came between the comparison and the set"
                    self.observe(revision + 1, value, at_least=before + 1)
            return True

        async with cluster.client(node) as js:
            await consistently(read_and_set, for_s=float("inf"))

    async def wait_for_progress(self):
        target = self.newest + 10
        await eventually(lambda: self.newest >= target, within_s=RECOVERY_S, what="ten writes")


async def test_j11_key_is_linearizable_across_failovers(fleet):
    cluster, register = OperatedCluster(fleet).start(), Register()
    await cluster.seed("KV", num_replicas=3, max_msgs_per_subject=1)
    for crashes in [False, True] * cycles(1):
        await cluster.wait_healthy()
        async with cluster.client() as js:
            leader = (await eventually(lambda: js.try_api("STREAM.INFO.KV")))["cluster"]["leader"]
        async with trio.open_nursery() as nursery:
            for node in cluster.names:
                nursery.start_soon(register.contend, cluster, node)
            await register.wait_for_progress()
            pid = fleet[leader].role_pid("nf-jetstream")
            os.kill(pid, signal.SIGSTOP)
            await register.wait_for_progress()
            os.kill(pid, signal.SIGKILL if crashes else signal.SIGCONT)
            await register.wait_for_progress()
            nursery.cancel_scope.cancel()
