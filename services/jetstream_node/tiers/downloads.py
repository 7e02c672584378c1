"""Answers the engine's gets from a tier's cache, or from its store.

A request to a store costs far more than its bytes, so the gets for adjacent parts of an object share one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, TypeAlias

from natsfleet.jetstream_node.tiers.cache import Fetch, Part
from natsfleet.jetstream_node.tiers.tier import Tier
from natsfleet.shared.engine.operations import ObjectRequest

DOWNLOAD_BYTES_MAX: Final = 4 << 20
"""Parts share a request up to this size. A reader waits for the whole request, and needs several to fill a link."""


class Get(NamedTuple):
    """A request of the engine, and its place in the cache."""

    request: ObjectRequest
    fetch: Fetch


AnswerGet: TypeAlias = Callable[[ObjectRequest, bytes | None], None]
"""Takes None if the object does not exist."""


def group_adjacent(gets: Iterable[Get]) -> list[list[Get]]:
    """Divide gets into groups that one request to a store can answer."""
    groups = list[list[Get]]()
    for get in sorted(gets, key=lambda each: (each.request.tier, each.fetch.part)):
        if groups and _continues(groups[-1], get):
            groups[-1].append(get)
        else:
            groups.append([get])
    return groups


def _continues(group: list[Get], get: Get) -> bool:
    first = group[0].request
    last = group[-1].request
    request = get.request
    if (request.tier, request.name, request.group) != (first.tier, first.name, first.group):
        return False
    if request.offset != last.offset + last.length:
        return False
    return request.offset + request.length - first.offset <= DOWNLOAD_BYTES_MAX


async def answer_gets(tier: Tier, gets: list[Get], *, account: str, answer: AnswerGet) -> None:
    """Answer a group of gets. Raise StorageError if some of them are left."""
    uncached = list[Get]()
    for get in gets:
        if get.request.skips_cache:
            tier.cache.drop(get.fetch.part)
        elif (cached := await tier.cache.read(get.fetch.part)) is not None:
            answer(get.request, cached)
            continue
        uncached.append(get)
    for group in group_adjacent(uncached):
        await _download(tier, group, account=account, answer=answer)


async def _download(tier: Tier, gets: list[Get], *, account: str, answer: AnswerGet) -> None:
    first = gets[0].request
    size = sum(get.request.length for get in gets)
    data = await tier.get_part(Part(first.name, first.offset, size), account=account)
    worth_caching = list[tuple[Fetch, bytes]]()
    for request, fetch in gets:
        if data is None:
            answer(request, None)
            continue
        start = request.offset - first.offset
        content = data[start : start + request.length]
        # The engine takes an answer that is too short for damage.
        answer(request, content)
        if len(content) == request.length and not request.skips_cache:
            worth_caching.append((fetch, content))
    for fetch, content in worth_caching:
        await tier.cache.keep(fetch, content)
