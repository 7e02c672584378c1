"""A stream that is backed up, deleted and restored. Whenever it exists, it must have all its messages."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import trio

from tests.faults.history.checker import HOLDING_LIMIT_S
from tests.faults.history.clients import CONNECTION_ERRORS, Recorder
from tests.faults.history.records import NEVER
from tests.kit.jetstream import JetStreamClient
from tests.simulator.cluster import Cluster
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import BACKUP, Restored

MESSAGES = 10
PADDING = b" " * 300
CHUNK_BYTES = 1024
TRANSFER_S = 5.0
"""A client gives up a backup or a restore after this long."""


class _Snapshot(NamedTuple):
    request: dict[str, Any]
    chunks: list[bytes]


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

    async def create(self, via: str) -> bool:
        config = self._cluster.build_config(self._cluster.streams[BACKUP.name]) | {"subjects": [BACKUP.name]}
        if not await self._cluster.change(via, f"STREAM.CREATE.{BACKUP.name}", config):
            return False
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(HOLDING_LIMIT_S):
            async with self._cluster.client(via) as js:
                for number in range(MESSAGES):
                    answer = await js.request(BACKUP.name, b"%d%s" % (number, PADDING))
                    assert answer.payload and "seq" in answer.json(), answer.header + answer.payload
                return await self._take_snapshot(js)
        return False

    @action
    async def back_up(self, stream: Restored, via: Node) -> None:
        """Later restores use this snapshot if it is complete."""
        is_complete = False
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(TRANSFER_S):
            async with self._cluster.client(via.name) as js:
                is_complete = await self._take_snapshot(js)
        self._cluster.log.write("client", f"backup through {via.name}: {'ok' if is_complete else 'failed'}")

    async def _take_snapshot(self, js: JetStreamClient) -> bool:
        inbox = (
            f"backups.{js.client.info['server_name']}.{js.client.info['client_id']}.{self._recorder.now() * 1e6:.0f}"
        )
        await js.client.subscribe(inbox, sid="backup")
        body = json.dumps({"deliver_subject": inbox, "chunk_size": CHUNK_BYTES}).encode()
        reply = await js.send(f"$JS.API.STREAM.SNAPSHOT.{BACKUP.name}", body)
        response, chunks, end = {}, [], None
        while end is None or not response:
            message = await js.client.expect_message()
            if message.subject == reply:
                if not message.payload or "error" in (response := message.json()):
                    return False
            elif message.payload:
                chunks.append(message.payload)
                await js.client.send(b"PUB %s 0\r\n\r\n" % message.reply.encode() if message.reply else b"")
            else:
                end = message.header
        if is_complete := not end or end.startswith(b"NATS/1.0 204"):
            self._snapshot = _Snapshot({"config": response["config"], "state": response["state"]}, chunks)
        return is_complete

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
        for read in self._recorder.history.reads:
            if read.stream == BACKUP and read.messages != set(range(MESSAGES)):
                yield f"{BACKUP.name}: a read at {read.began_at:.3f} has returned only {sorted(read.messages)}"
