"""A nats-py client that publishes, pulls, acks, puts, gets, watches, uploads and calls the API, and repeats nothing.

It takes a comma-separated list of URLs, prints `ready`, runs until its input ends, and prints a tally per operation.
"""

import asyncio
import contextlib
import itertools
import json
import os
import sys
import time
from collections import Counter, defaultdict

import nats
from nats.js.api import ConsumerConfig, ObjectMeta, ObjectMetaOptions
from nats.js.errors import DigestMismatchError, NotFoundError

from tests.kit.eventually import eventually, pace

TIMEOUT_S = 5
PAUSE_S = 0.02
AFTERMATH_S = 8
"""How long after a reconnect its consequences may show, such as the redelivery of a message."""
OBJECT_BYTES = 256 << 10


class ViolationError(Exception):
    """A result that no reconnect excuses."""


def stamp(number):
    return b"%d %f" % (number, time.time())


def parse(payload):
    number, sent = payload.split()
    return int(number), float(sent)


class Workload:
    def __init__(self):
        self.report = defaultdict(lambda: {"count": 0, "errors": Counter(), "at_reconnect": 0, "longest_s": 0})
        self.reconnected = 0
        self.is_stopping = False
        self.published, self.pulled, self.acked, self.written, self.watched = set(), {}, set(), set(), set()

    async def connect(self, urls):
        async def note_reconnect():
            self.reconnected = time.time()

        async def ignore(error):
            pass

        callbacks = {"reconnected_cb": note_reconnect, "disconnected_cb": note_reconnect, "error_cb": ignore}
        self.conn = await nats.connect(
            urls, dont_randomize=True, max_reconnect_attempts=-1, reconnect_time_wait=PAUSE_S, **callbacks
        )
        self.js = self.conn.jetstream(timeout=TIMEOUT_S)
        self.worker = await self.js.pull_subscribe("orders.py", "py", "ORDERS", ConsumerConfig(ack_wait=TIMEOUT_S))
        self.bucket, self.store = await self.js.key_value("STATE"), await self.js.object_store("FILES")
        self.watcher = await self.bucket.watch("py.*")

    def record(self, name, start, error=None):
        tally = self.report[name]
        tally["count"] += 1
        is_own = not self.conn.is_connected or self.reconnected >= start
        if isinstance(error, ViolationError) or (error and not is_own):
            tally["errors"][str(error) or type(error).__name__] += 1
            print(time.strftime("%X"), "py", name, repr(error), error, file=sys.stderr)
        elif error:
            tally["at_reconnect"] += 1
            print(time.strftime("%X"), "py", name, "at a reconnect", repr(error), file=sys.stderr)
        elif not is_own:
            tally["longest_s"] = max(tally["longest_s"], time.time() - start)

    async def attempt(self, name, action):
        start = time.time()
        try:
            await asyncio.wait_for(action, TIMEOUT_S)
        except Exception as error:
            self.record(name, start, error)
            return False
        self.record(name, start)
        return True

    async def repeat(self, pause_s, step):
        for number in itertools.takewhile(lambda _: not self.is_stopping, itertools.count(1)):
            await step(number)
            await pace(pause_s, why="the rate of the load")

    async def publish(self, number):
        if await self.attempt("publish", self.js.publish("orders.py", stamp(number))):
            self.published.add(number)

    async def put_and_get(self, number):
        async def get():
            with contextlib.suppress(NotFoundError):  # a follower may answer, so the key need not exist yet
                await self.bucket.get(key)

        key = f"py.{number % 1000}"
        if await self.attempt("put", self.bucket.put(key, stamp(number))):
            self.written.add(number)
        await self.attempt("get", get())

    async def call_api(self, number):
        async def list_streams():
            if len(await self.js.streams_info()) != 3:
                raise ViolationError("incomplete list")

        await self.attempt("API", list_streams())
        await self.attempt("API", self.js.stream_info("ORDERS"))
        await self.attempt("API", self.js.account_info())
        if await self.attempt("API", self.js.add_consumer("ORDERS", durable_name=f"py-{number}")):
            await self.attempt("API", self.js.delete_consumer("ORDERS", f"py-{number}"))

    async def upload(self, number):
        async def download():
            info = await self.store.get_info("py")
            chunks = f"$O.FILES.C.{info.nuid}"
            state = (await self.js.stream_info("OBJ_FILES", subjects_filter=chunks)).state
            try:
                if (state.subjects or {}).get(chunks) != info.chunks or (await self.store.get("py")).data != content:
                    raise ViolationError("corrupt object")
            except DigestMismatchError:
                raise ViolationError("corrupt object") from None

        content, meta = (
            os.urandom(OBJECT_BYTES),
            ObjectMeta(name="py", options=ObjectMetaOptions(max_chunk_size=32 << 10)),
        )
        if await self.attempt("upload", self.store.put("py", content, meta)):
            await self.attempt("download", download())

    async def watch(self):
        while True:
            with contextlib.suppress(TimeoutError):
                if (entry := await self.watcher.updates()) is not None:
                    number, sent = parse(entry.value)
                    self.record("watch", sent, ViolationError("duplicate") if number in self.watched else None)
                    self.watched.add(number)

    async def pull(self):
        while True:
            start = time.time()
            try:
                (message,) = await self.worker.fetch(1, timeout=TIMEOUT_S)
            except TimeoutError:
                continue
            except Exception as error:
                self.record("pull", start, error)
                await pace(PAUSE_S, why="a client backs off after an error")
                continue
            (number, sent), meta = parse(message.data), message.metadata
            error = Exception("redelivered") if meta.num_delivered > 1 else None
            if number in self.acked or self.pulled.setdefault(number, meta.sequence.stream) != meta.sequence.stream:
                error = ViolationError("duplicate")
            # A worker that has lost a request in its reconnect is behind for a while.
            self.record("pull", self.reconnected if time.time() - self.reconnected < AFTERMATH_S else sent, error)
            if await self.attempt("ack", message.ack_sync(TIMEOUT_S)):
                self.acked.add(number)

    async def await_all(self, name, sent, received):
        deadline = time.time() + 3 * TIMEOUT_S
        with contextlib.suppress(AssertionError):  # the report counts what is missing
            await eventually(lambda: not sent.difference(received), within_s=3 * TIMEOUT_S)
        for _ in sent.difference(received):
            self.record(name, deadline, ViolationError("missing"))

    async def run(self):
        readers = [asyncio.create_task(self.watch()), asyncio.create_task(self.pull())]
        writers = asyncio.gather(
            self.repeat(PAUSE_S, self.publish),
            self.repeat(PAUSE_S, self.put_and_get),
            self.repeat(5 * PAUSE_S, self.call_api),
            self.repeat(5 * PAUSE_S, self.upload),
        )
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)
        self.is_stopping = True
        await writers
        await self.await_all("pull", self.published, self.pulled)
        await self.await_all("watch", self.written, self.watched)
        for reader in readers:
            if reader.done():
                reader.result()
        print(json.dumps(self.report), flush=True)


async def main():
    workload = Workload()
    await workload.connect(sys.argv[1].split(","))
    await workload.run()


if __name__ == "__main__":
    asyncio.run(main())
