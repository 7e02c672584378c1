"""Snapshots and backups beside writers, which must each be their stream at one position.

The stream `BACKUP` is also deleted and restored. Whenever it exists, it must have all its messages.
"""

from __future__ import annotations

import io
import json
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio

from natsfleet.shared.backup.archive import END, read_entry
from natsfleet.shared.backup.reader import StreamBounds, open_backup
from natsfleet.shared.object_storage.directory import DirectoryStorage
from natsfleet.tools.backup import app as backup_app
from natsfleet.tools.backup.manifest import StreamBackup
from natsfleet.tools.backup.repository import Repository
from tests.faults.history.checker import HOLDING_LIMIT_S
from tests.faults.history.clients import CONNECTION_ERRORS, Client, Recorder
from tests.faults.history.records import NEVER, DeleteStream, Publish, Read, Stream
from tests.faults.history.streams import list_subjects
from tests.kit.eventually import pace
from tests.kit.jetstream import JetStreamClient
from tests.simulator.cluster import Cluster
from tests.simulator.marks import Failure, LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.positions import Copy, Stored, find_problems
from tests.simulator.streams import BACKUP, Purged, Restored
from tests.simulator.tools import build_settings, run_tool

MESSAGES = 10
PADDING = b" " * 300
CHUNK_BYTES = 1024
TRANSFER_S = 5.0
"""A client gives up a backup or a restore after this long."""
WRITE_INTERVAL_S = 0.001
"""A writer beside a copy publishes about as often as the copy sends a request."""


class _Snapshot(NamedTuple):
    request: dict[str, Any]
    chunks: list[bytes]


def _list_messages(entries: bytes) -> Iterator[Stored]:
    rest = bytearray(entries)
    while rest:
        entry = read_entry(rest)
        yield Stored(entry.seq, entry.name, int(entry.payload))
        del rest[: entry.size]


def _find_newest_copy(location: Path) -> StreamBackup | None:
    """Return the only stream of the newest run."""
    if not any(location.glob("runs/*")):
        return None
    repository = Repository(DirectoryStorage(location), "")
    return next(iter(repository.read_run(repository.list_runs()[-1]).streams), None)


class Backups:
    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._snapshot: _Snapshot | None = None
        self._open_deletions = 0
        """The deletions without a successful response. Each may still run."""
        self._deleted_at = 0.0
        self._restored_at = NEVER
        """When a restore began that has succeeded."""
        self._failures: list[str] = []
        self._copies: list[Copy] = []
        self._backed_up: set[Stream] = set()
        """The streams for which `natsfleet backup` is running."""

    async def create(self, via: str) -> bool:
        config = self._cluster.build_config(self._cluster.streams[BACKUP.name]) | {"subjects": [BACKUP.name]}
        if not await self._cluster.change(via, f"STREAM.CREATE.{BACKUP.name}", config):
            return False
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(HOLDING_LIMIT_S):
            async with self._cluster.client(via) as js:
                for number in range(MESSAGES):
                    answer = await js.request(BACKUP.name, b"%d%s" % (number, PADDING))
                    assert answer.payload and "seq" in answer.json(), answer.header + answer.payload
                self._snapshot = await self._take_snapshot(js, BACKUP)
                return self._snapshot is not None
        return False

    @action
    async def back_up(self, stream: Restored, via: Node) -> None:
        """Later restores use this snapshot if it is complete."""
        self._snapshot = await self._try_snapshot(stream, via) or self._snapshot

    @action
    async def snapshot(self, stream: Purged, via: Node, count: int) -> None:
        """Take a snapshot as `nats stream backup` does, while a client publishes `count` messages."""
        async with self._writing(stream, via, count):
            began_at = self._recorder.now()
            if (snapshot := await self._try_snapshot(stream, via)) is None:
                return
            try:
                entries = b"".join(open_backup(io.BytesIO(b"".join(snapshot.chunks)), StreamBounds()).data)
                if not entries.endswith(END):
                    raise ValueError("it has no end")
            except ValueError as error:
                raise Failure(f"{stream.name}: a snapshot has succeeded, but cannot be read: {error}") from None
            state = snapshot.request["state"]
            self._record("snapshot", stream, began_at, (state["last_seq"], state["messages"]), [entries[: -len(END)]])

    @action
    async def run_backup(self, stream: Purged, via: Node, count: int) -> None:
        """Add a run to the stream's backup with `natsfleet backup`, while a client publishes `count` messages."""
        if stream in self._backed_up:
            raise LeftOutError("another run has the lock")
        self._backed_up.add(stream)
        location = via.directory.with_name(f"backup-of-{stream.name}")
        login = [f"--server={build_settings([via], 'app').url}", "--user=app", "--password=app", "--no-context"]
        options = backup_app.build_parser().parse_args([str(location), f"--stream={stream.name}", *login])
        async with self._writing(stream, via, count):
            began_at, previous = self._recorder.now(), _find_newest_copy(location)
            has_succeeded = await run_tool("backup", partial(backup_app._back_up, options), self._cluster.log)
            saved = _find_newest_copy(location)
            if saved is not None and (has_succeeded or saved != previous):
                repository, held = Repository(DirectoryStorage(location), ""), saved.decode_sequences()
                chunks = [held.select(repository.read_chunk(chunk)) for chunk in saved.chunks]
                self._record("backup", stream, began_at, (saved.last_seq, saved.messages), chunks)
            elif saved is None and previous is not None and not self._may_be_deleted(stream):
                self._failures.append(f"{stream.name}: the run at {began_at:.3f} has dropped the previous copy")
        self._backed_up.remove(stream)

    def _may_be_deleted(self, stream: Stream) -> bool:
        requests = self._recorder.history.requests
        return any(each.stream == stream and each.operation == DeleteStream() for each in requests)

    @asynccontextmanager
    async def _writing(self, stream: Stream, via: Node, count: int) -> AsyncIterator[None]:
        """Publish to the stream's subjects in turn, until the block ends or all messages are sent."""
        client, subjects = Client(self._cluster, via.name, self._recorder), list_subjects(stream)

        async def write() -> None:
            for number in range(count):
                await pace(WRITE_INTERVAL_S, why="the writes are spread over the copy")
                await client.send(stream, Publish(subjects[number % len(subjects)]))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.run)
            nursery.start_soon(write)
            yield
            nursery.cancel_scope.cancel()

    def _record(
        self, kind: str, stream: Stream, began_at: float, stated: tuple[int, int], chunks: Iterable[bytes]
    ) -> None:
        """Add a copy to the history. `stated` has its last sequence and its number of messages."""
        messages = [message for entries in chunks for message in _list_messages(entries)]
        read = Read(stream, began_at, self._recorder.now(), frozenset(message.number for message in messages))
        self._recorder.history.reads.append(read)
        self._copies.append(Copy(kind, read, *stated, messages))

    async def _try_snapshot(self, stream: Stream, via: Node) -> _Snapshot | None:
        snapshot = None
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(TRANSFER_S):
            async with self._cluster.client(via.name) as js:
                snapshot = await self._take_snapshot(js, stream)
        outcome = "ok" if snapshot else "failed"
        self._cluster.log.write("client", f"snapshot of {stream.name} through {via.name}: {outcome}")
        return snapshot

    async def _take_snapshot(self, js: JetStreamClient, stream: Stream) -> _Snapshot | None:
        """Return None unless the server reports success."""
        inbox = (
            f"backups.{js.client.info['server_name']}.{js.client.info['client_id']}.{self._recorder.now() * 1e6:.0f}"
        )
        await js.client.subscribe(inbox, sid="backup")
        body = json.dumps({"deliver_subject": inbox, "chunk_size": CHUNK_BYTES}).encode()
        reply = await js.send(f"$JS.API.STREAM.SNAPSHOT.{stream.name}", body)
        response, chunks, end = {}, [], None
        while end is None or not response:
            message = await js.client.expect_message()
            if message.subject == reply:
                if not message.payload or "error" in (response := message.json()):
                    return None
            elif message.payload:
                chunks.append(message.payload)
                await js.client.send(b"PUB %s 0\r\n\r\n" % message.reply.encode() if message.reply else b"")
            else:
                end = message.header
        if end and not end.startswith(b"NATS/1.0 204"):
            return None
        return _Snapshot({"config": response["config"], "state": response["state"]}, chunks)

    @action
    async def restore(self, stream: Restored, via: Node) -> None:
        """Delete the stream, and restore the latest snapshot."""
        if self._snapshot is None:
            raise LeftOutError("there is no snapshot")
        self._open_deletions += 1
        if await self._cluster.change(via.name, f"STREAM.DELETE.{stream.name}"):
            self._open_deletions -= 1
        self._deleted_at = self._recorder.now()
        await self._restore(via.name)

    async def _restore(self, via: str) -> None:
        began_at, outcome = self._recorder.now(), "no answer"
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(TRANSFER_S):
            async with self._cluster.client(via) as js:
                outcome = await self._send_snapshot(js, self._snapshot)
        self._cluster.log.write("client", f"restore through {via}: {outcome}")
        if outcome == "ok":
            self._restored_at = began_at

    async def _send_snapshot(self, js: JetStreamClient, snapshot: _Snapshot) -> str:
        subject = f"$JS.API.STREAM.RESTORE.{BACKUP.name}"
        for body in (json.dumps(snapshot.request).encode(), *snapshot.chunks, b""):
            answer = await js.request(subject, body)
            if answer.header or answer.payload.startswith(b"-ERR"):
                return (answer.header + answer.payload).decode().partition("\r")[0]
            response = answer.json() if answer.payload else {}
            if "error" in response:
                return response["error"]["description"]
            subject = response.get("deliver_subject", subject)
        return "ok"

    async def restore_if_missing(self, via: str) -> None:
        error = (await self._cluster.request(via, f"$JS.API.STREAM.INFO.{BACKUP.name}")).get("error", {})
        if error.get("description") == "stream not found":
            if not self._open_deletions and self._deleted_at <= self._restored_at < NEVER:
                self._failures.append(f"{BACKUP.name}: the stream is missing, although its restore has succeeded")
            await self._restore(via)

    def list_failures(self) -> Iterator[str]:
        yield from self._failures
        for copy in self._copies:
            for problem in find_problems(copy, self._recorder.history.requests):
                yield f"{copy.read.stream.name}: the {copy.kind} at {copy.read.began_at:.3f} has succeeded, but {problem}"
        for read in self._recorder.history.reads:
            if read.stream == BACKUP and read.messages != set(range(MESSAGES)):
                yield f"{BACKUP.name}: a read at {read.began_at:.3f} has returned only {sorted(read.messages)}"
