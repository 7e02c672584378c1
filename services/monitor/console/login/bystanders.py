"""Finds the consumers that a change affects although it does not name them, for its preview."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.monitor.console.login.messages import LANES, gather
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire.jetstream_values import TARGET_KEY

LOOKUP_S: Final = 3.0
"""After this time a preview says that it is incomplete."""
NAMES_MAX: Final = 5


class Failure(NamedTuple):
    """A consumer of the stream `origin` has given up a message on `subject`, which may have wildcards."""

    origin: str
    consumer: str
    subject: str


class Bystanders(NamedTuple):
    """Unless the list `is_complete`, the time was up or the user may not list some consumers."""

    names: list[str]
    is_complete: bool


class _ConsumerPage(Struct, frozen=True):
    total: int = 0
    consumers: list[ConsumerInfo] | None = None


def join_names(names: Collection[str]) -> str:
    """Return the first few names as a phrase."""
    shown = sorted(names)[:NAMES_MAX]
    if len(names) > NAMES_MAX:
        shown.append(f"{len(names) - NAMES_MAX:,} more")
    if len(shown) == 1:
        return shown[0]
    return f"{', '.join(shown[:-1])} and {shown[-1]}"


async def list_consumers(api: JetStream, stream: str) -> AsyncIterator[ConsumerInfo]:
    offset = 0
    while True:
        page = await api.read(_ConsumerPage, f"CONSUMER.LIST.{stream}", {"offset": offset})
        for consumer in page.consumers or ():
            yield consumer
            offset += 1
        if not page.consumers or offset >= page.total:
            return


async def find_letter_senders(api: JetStream, target: str) -> Bystanders:
    """Return the consumers of other streams whose dead letters go to `target`."""
    names = list[str]()

    async def search(streams: Sequence[str]) -> None:
        for stream in streams:
            async for consumer in list_consumers(api, stream):
                metadata = consumer.config.get("metadata") or {}
                if metadata.get(TARGET_KEY) == target:
                    names.append(f"{stream} > {consumer.name}")

    try:
        async with asyncio.timeout(LOOKUP_S):
            others = [name for name in await api.names("STREAM.NAMES") if name != target]
            await gather(search(others[lane::LANES]) for lane in range(LANES))
    except (TimeoutError, CommandError):
        return Bystanders(names, is_complete=False)
    return Bystanders(names, is_complete=True)


async def find_other_readers(api: JetStream, failures: Collection[Failure]) -> Bystanders:
    """Return the consumers that would get a redriven message which they have not given up."""
    names = list[str]()
    try:
        async with asyncio.timeout(LOOKUP_S):
            for origin in {failure.origin for failure in failures}:
                async for consumer in list_consumers(api, origin):
                    if any(_also_reads(consumer, failure) for failure in failures if failure.origin == origin):
                        names.append(f"{origin} > {consumer.name}")
    except (TimeoutError, CommandError):
        return Bystanders(names, is_complete=False)
    return Bystanders(names, is_complete=True)


def _also_reads(consumer: ConsumerInfo, failure: Failure) -> bool:
    return consumer.name != failure.consumer and any(overlap(each, failure.subject) for each in consumer.filters)
