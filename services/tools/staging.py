"""The client's side of staged streams, for `natsfleet restore` and `natsfleet migrate`.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from natsfleet.shared.backup.consumers import (
    ConsumerState,
    SavedConsumer,
    SplitConsumer,
    decode_saved_consumer,
    iter_parts,
)
from natsfleet.shared.backup.plans import STAGING_HEADER, Plan, PlannedConsumer, PlanRequest, Staging
from natsfleet.shared.backup.reader import Batch
from natsfleet.shared.backup.requests import Fragment, ImportBatch
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream, retry
from natsfleet.shared.net.jetstream import StreamInfo, StreamState
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.tools.tasks import Job, open_tasks

FRAGMENT_OVERHEAD_BYTES: Final = 512
CONSUMERS_PER_BATCH: Final = 16
"""The server commits them one by one, and has to respond within the timeout."""
CONSUMERS_PER_PLAN: Final = 256
PLAN_TIMEOUT_S: Final = 15.0
PLAN_S_PER_STREAM: Final = 0.005
STAGING_FORMAT_MIN: Final = 9
"""In earlier stored formats, a staged stream expires messages and cannot stand beside the one that it replaces."""


def check_release(staging_format: int) -> None:
    """Raise CommandError unless `ACCOUNT.BACKUP` has said that the server can stage streams as this release needs."""
    if staging_format < STAGING_FORMAT_MIN:
        raise CommandError(
            "the server still writes an old stored format; upgrade all nodes to release 1.2.0 or a later one, "
            "and run `natsfleet admin finalize`"
        )


async def plan_streams(js: JetStream, request: PlanRequest) -> Plan:
    """Ask the meta leader which of an account's streams it would accept, and where it would place them."""
    timeout_s = PLAN_TIMEOUT_S + PLAN_S_PER_STREAM * len(request.streams)
    return js.decode(await retry(partial(_send, js, "STREAM.PLAN", request, timeout_s=timeout_s)), Plan)


async def check_consumers(js: JetStream, by_stream: Mapping[str, Mapping[str, JsonObject]]) -> dict[str, str]:
    """Return why the server would refuse a consumer, by the name of its stream."""
    consumers = [
        PlannedConsumer(stream, name, msgspec.json.encode(config))
        for stream, configs in by_stream.items()
        for name, config in configs.items()
    ]
    errors = dict[str, str]()
    for start in range(0, len(consumers), CONSUMERS_PER_PLAN):
        request = PlanRequest(consumers=consumers[start : start + CONSUMERS_PER_PLAN])
        errors = (await plan_streams(js, request)).consumer_errors | errors
    return errors


async def create_staged(js: JetStream, config: JsonObject, staging: Staging, *, marker: str) -> StreamInfo:
    """Create a staged stream. `marker` identifies what it is a copy of."""
    subject, metadata = f"{js.prefix}STREAM.CREATE.{config['name']}", config.get("metadata") or {}
    body = msgspec.json.encode(config | {"metadata": metadata | {STAGED_KEY: marker}})
    headers = b"NATS/1.0\r\n%b: %b\r\n\r\n" % (STAGING_HEADER, msgspec.json.encode(staging))
    return js.decode(await retry(partial(js.request, subject, body, headers=headers)), StreamInfo)


async def load(js: JetStream, stream: str, batch: ImportBatch) -> StreamState:
    """Import a batch into a staged stream and return its `messages` and `last_seq`."""
    return js.decode(await retry(partial(_send, js, f"STREAM.IMPORT.{stream}", batch)), StreamState)


async def load_messages(js: JetStream, stream: str, batches: Iterable[Batch]) -> None:
    """Import consecutive batches. The next one travels while the server commits the previous one.

    The server holds the fragments of only one batch, so a batch that needs several travels alone.
    """
    in_flight, after_seq = deque[Job[StreamState]](), 0
    async with open_tasks() as tasks:
        for batch in batches:
            is_whole = len(batch.entries) + 2 * FRAGMENT_OVERHEAD_BYTES <= js.client.info.max_payload
            while len(in_flight) > is_whole:
                await in_flight.popleft().result()
            job = Job(partial(load, js, stream, ImportBatch(batch.entries, after_seq=after_seq)))
            await tasks.start(job.run)
            in_flight.append(job)
            after_seq = batch.summary.last_seq
        for job in in_flight:
            await job.result()


async def define_consumers(js: JetStream, stream: str, configs: Mapping[str, JsonObject]) -> None:
    """Create consumers in a staged stream. They replace those of the same names."""
    encoded = [(name, msgspec.json.encode(config)) for name, config in configs.items()]
    for start in range(0, len(encoded), CONSUMERS_PER_BATCH):
        await load(js, stream, ImportBatch(definitions=dict(encoded[start : start + CONSUMERS_PER_BATCH])))


async def set_positions(js: JetStream, stream: str, states: Mapping[str, ConsumerState]) -> None:
    """Set the positions of a staged stream's consumers. A large one is sent in parts."""
    whole = dict[str, ConsumerState]()
    for name, state in states.items():
        encoded = msgspec.json.encode(SavedConsumer({}, state))
        if isinstance(saved := decode_saved_consumer(encoded, may_split=True), SplitConsumer):
            parts = [ImportBatch(consumers={name: each}, part=part) for each, part in iter_parts(saved)]
            await retry(partial(_send_all, js, f"STREAM.IMPORT.{stream}", parts))  # only the first can be repeated
        else:
            whole[name] = state
    small = list(whole.items())
    for start in range(0, len(small), CONSUMERS_PER_BATCH):
        await load(js, stream, ImportBatch(consumers=dict(small[start : start + CONSUMERS_PER_BATCH])))


async def _send_all(js: JetStream, endpoint: str, batches: Sequence[ImportBatch]) -> None:
    for batch in batches:
        await _send(js, endpoint, batch)


async def _send(js: JetStream, endpoint: str, message: msgspec.Struct, *, timeout_s: float = 0) -> bytes:
    """Send a message in fragments, and return the response to the last one."""
    encoded = memoryview(msgspec.msgpack.encode(message))
    size = max(js.client.info.max_payload - FRAGMENT_OVERHEAD_BYTES, 1)
    for offset in range(0, len(encoded), size):
        body = msgspec.msgpack.encode(Fragment(offset, len(encoded), bytes(encoded[offset : offset + size])))
        response = await js.request(js.prefix + endpoint, body, timeout_s=timeout_s)
    return response
