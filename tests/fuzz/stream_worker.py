"""The engine's stream worker in this process, as the judge of what the JetStream API has accepted."""

from __future__ import annotations

import itertools
import os
import select
from collections.abc import Callable
from functools import partial
from typing import Final

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.jetstream_node.streams.staging import encode_engine_config
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine import operations
from natsfleet.shared.engine.commands import Command
from natsfleet.shared.engine.limits import engine_limits
from natsfleet.shared.engine.native import ForwardingEngine, StreamWorker
from natsfleet.shared.engine.queries import Query
from natsfleet.shared.engine.stream_events import RequestCompleted, RequestFailed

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
            backlog_bytes_max=None,
            backlog_messages_max=None,
            workers=1,
            keys=[],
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
            self._request(partial(self._worker.operate, operations.RemoveStream(self._group)))
        self._group += 1
        setup = operations.StreamSetup(
            name=config.name,
            account=1,
            group=self._group,
            process_id=1,
            domain="",
            ack_account="",
            system_account=0,
            dead_letter_prefix="dead",
            seed=1,
            payload_bytes_max=1 << 20,
        )
        placement = operations.Placement([self._worker.peer_id], [1], has_first_leader=False)
        self._request(
            partial(self._worker.operate, operations.OpenStream(setup, encode_engine_config(config), placement))
        )
        self._is_open = True

    def call(self, call: Command[object] | Query[object]) -> object:
        send = self._worker.query if isinstance(call, Query) else self._worker.command
        return self._request(partial(send, self._group, call))

    def _request(self, send: Callable[[int], None]) -> object:
        try:
            send(request_id := next(self._request_ids))
        except (ValueError, OverflowError) as error:
            raise invalid_json(str(error)) from None
        while True:
            events = self._worker.events(at_most=1000)
            for event in events:
                if isinstance(event, RequestCompleted) and event.request_id == request_id:
                    return event.reply
                if isinstance(event, RequestFailed) and event.request_id == request_id:
                    raise ApiError(event.error.err_code, event.error.description)
            if not events and not select.select([self._worker.events_fd], [], [], TIMEOUT_S)[0]:
                raise TimeoutError("the stream worker did not answer")
