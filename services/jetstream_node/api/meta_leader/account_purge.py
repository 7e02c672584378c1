"""Deletes all streams of an account. Runs on the meta leader."""

from __future__ import annotations

import trio

from services.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX
from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.streams.registry import Registry


async def delete_streams_of(account_name: str, registry: Registry, assigner: StreamAssigner) -> None:
    """Delete the streams that an account has now, several at a time. Stop at the first ApiError, and raise it."""
    remaining = [(account, stream) for account, stream in registry.by_group.values() if account.name == account_name]
    errors: list[ApiError] = []

    async def work() -> None:
        try:
            while remaining and not errors:
                await assigner.delete(*remaining.pop())
        except ApiError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for _ in range(HOLDERS_MAX):
            nursery.start_soon(work)
    if errors:
        raise errors[0]
