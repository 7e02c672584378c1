"""Deletes all streams of an account. Runs on the meta leader."""

from __future__ import annotations

import trio

from services.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX
from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.streams.registry import Registry
from services.shared.telemetry.log import About, Logger
from services.shared.wire.quote import quote


async def delete_streams_of(account_name: str, registry: Registry, assigner: StreamAssigner, log: Logger) -> None:
    """Delete the streams that an account has now, several at a time. Stop at the first ApiError.

    The outcome is logged, because the client of a large purge may have stopped waiting.
    """
    remaining = [(account, stream) for account, stream in registry.by_group.values() if account.name == account_name]
    total, errors, about = len(remaining), list[ApiError](), About(account_name)
    log.info(f"JetStream is purging account {quote(account_name)}, which has {total} stream(s)", about)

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
        error, deleted = errors[0], total - len(remaining) - len(errors)
        outcome = f"stopped after {deleted} of {total} stream(s), so repeat it: {error.description}"
        log.warn(f"The purge of account {quote(account_name)} has {outcome}", about)
        raise ApiError(error.err_code, f"the purge has {outcome}", code=error.code)
    log.info(f"JetStream has purged account {quote(account_name)}", about)
