"""The engine's stream worker in this process, as the judge of what the JetStream API has accepted."""

from __future__ import annotations

import itertools
import os
import select
from collections.abc import Callable
from typing import Final

import msgspec

from services.jetstream_node.schema.decoding import from_json
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.storage.commands import Command
from services.jetstream_node.storage.queries import Query
from services.jetstream_node.streams.staging import engine_config
from services.shared.config.options.node import Options
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.engine.limits import engine_limits
from services.shared.engine.stream_events import RequestCompleted
from services.shared.engine.streams import BacklogLimits, StreamIdentity, StreamWorker

TIMEOUT_S: Final = 60


class LocalStreams:
    """Holds one stream at a time. Each method waits for the worker, and raises ApiError if that refuses."""

    def __init__(self, directory: str) -> None:
        os.mkdir(directory)
        self._engine = ForwardingEngine(engine_limits(Options(), memory_bytes=1 << 30), seed=1, io_threads=0)
        self._worker = StreamWorker(
            self._engine,
            directory=os.path.abspath(directory),
            sync_interval_ns=120 * 10**9,
            node=1,
            system_account=0,
            raft_prefix="raft",
            backlog_limits=BacklogLimits(),
        )
        self._request_ids = itertools.count(1)
        self._group = 0
        self._is_open = False

    def close(self) -> None:
        self._worker.stop()
        self._engine.stop()

    def replace_stream(self, config: StreamConfig) -> None:
        if self._is_open:
            self._is_open = False
            self._request(lambda request_id: self._worker.remove_stream(self._group, request_id))
        self._group += 1
        identity = StreamIdentity(
            name=config.name,
            account=1,
            group=self._group,
            origin=1,
            domain="",
            ack_account="",
            system_account=0,
            dead_letter_prefix="dead",
            seed=1,
            payload_bytes_max=1 << 20,
        )
        text, voters = _encode(engine_config(config)), [self._worker.peer_id]
        self._request(
            lambda request_id: self._worker.open_stream(identity, text, request_id, initial_voters=voters, nodes=[1])
        )
        self._is_open = True

    def call(self, call: Command[object] | Query[object]) -> object:
        send = self._worker.query if isinstance(call, Query) else self._worker.command
        response = self._request(lambda request_id: send(self._group, _encode(call), request_id))
        return from_json(msgspec.json.decode(response), call.result_type())

    def _request(self, send: Callable[[int], None]) -> str:
        send(request_id := next(self._request_ids))
        while True:
            events = self._worker.events(at_most=1000)
            for event in events:
                if isinstance(event, RequestCompleted) and event.request_id == request_id:
                    if event.failure is not None:
                        raise ApiError(event.failure.err_code, event.failure.description)
                    return event.json or ""
            if not events and not select.select([self._worker.events_fd], [], [], TIMEOUT_S)[0]:
                raise TimeoutError("the stream worker did not answer")


def _encode(value: object) -> str:
    return msgspec.json.encode(to_json(value)).decode()
