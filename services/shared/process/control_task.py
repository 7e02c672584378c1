"""The trio task that serves a role's end of the control channel."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import (
    AccountLookupDone,
    CatchUp,
    ChangeAccounts,
    ChannelClosedError,
    ControlChannel,
    LameDuck,
    LookupAccount,
    PrepareStop,
    Reload,
    ReloadOutcome,
    ReloadRejections,
    SendToHub,
    Start,
    Stop,
    StreamsReady,
)

SupervisorCommand = (
    Stop
    | LameDuck
    | PrepareStop
    | Reload
    | CatchUp
    | ReloadOutcome
    | StreamsReady
    | ReloadRejections
    | SendToHub
    | LookupAccount
    | AccountLookupDone
)


async def run_control(
    channel: ControlChannel, on_command: Callable[[SupervisorCommand], Awaitable[None]], *, options: Options
) -> None:
    """Dispatch commands in order and flush pending writes.

    Return when the supervisor exits; the role must then exit too.

    `options` are the current options. `ChangeAccounts` is applied to them and delivered as a `Reload`.
    """
    pending = trio.Event()

    def wake_writer() -> None:
        pending.set()

    async def write_pending() -> None:
        nonlocal pending
        while True:
            await pending.wait()
            pending = trio.Event()
            await trio.lowlevel.wait_writable(channel.fd)
            channel.flush()

    channel.on_pending = wake_writer
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_pending)
            channel.flush()
            await _read_commands(channel, on_command, options)
            nursery.cancel_scope.cancel()
    finally:
        channel.on_pending = None
        channel.finish()


async def _read_commands(
    channel: ControlChannel, on_command: Callable[[SupervisorCommand], Awaitable[None]], options: Options
) -> None:
    table: AccountTable | None = None
    while True:
        await trio.lowlevel.wait_readable(channel.fd)
        try:
            records = channel.receive()
        except ChannelClosedError:
            return
        for record in records:
            match record:
                case Start():
                    continue
                case ChangeAccounts():
                    from natsfleet.shared.config.jwt.account_changes import AccountTable

                    table = table or AccountTable(options)
                    table.apply(record.changes)
                    options = table.options
                    await on_command(Reload(options=options, loaded_at_ns=record.loaded_at_ns, changes=record.changes))
                case Reload():
                    options, table = record.options, None
                    await on_command(record)
                case _ if isinstance(record, SupervisorCommand):
                    await on_command(record)
                case _:
                    raise TypeError(f"unexpected record from the supervisor: {type(record).__name__}")
