"""Serves the control channel of a role that runs on asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import (
    ChangeAccounts,
    ChannelClosedError,
    ControlChannel,
    LameDuck,
    Reload,
    ReloadAck,
    Stop,
)


async def serve_control(
    channel: ControlChannel, on_reload: Callable[[Options], None], *, on_lame_duck: Callable[[], None] = lambda: None
) -> None:
    """Handle supervisor commands until `Stop` arrives or the channel closes. `on_reload` applies reloaded options.

    The commands run in this task, so that an exception restarts the role. asyncio would only log that of a callback.
    """
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()

    def handle_commands() -> bool:
        """Return whether the role goes on."""
        try:
            records = channel.receive()
        except ChannelClosedError:
            return False
        for record in records:
            if isinstance(record, Stop):
                return False
            if isinstance(record, Reload):
                on_reload(record.options)
                channel.send(ReloadAck(loaded_at_ns=record.loaded_at_ns))
            elif isinstance(record, ChangeAccounts):
                # Such a role holds no account state, so it only needs to acknowledge.
                channel.send(ReloadAck(loaded_at_ns=record.loaded_at_ns))
            elif isinstance(record, LameDuck):
                on_lame_duck()
        return True

    def on_writable() -> None:
        channel.flush()
        if not channel.has_pending:
            loop.remove_writer(channel.fd)

    channel.on_pending = lambda: loop.add_writer(channel.fd, on_writable)
    if channel.has_pending:
        loop.add_writer(channel.fd, on_writable)
    loop.add_reader(channel.fd, readable.set)
    while await readable.wait() and handle_commands():
        readable.clear()
    loop.remove_reader(channel.fd)
    loop.remove_writer(channel.fd)
    channel.on_pending = None
