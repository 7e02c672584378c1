"""The supervisor control channel for an asyncio-based role."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from services.shared.config.options.node import Options
from services.shared.process.control import ChangeAccounts, ChannelClosedError, ControlChannel, Reload, ReloadAck, Stop


async def serve_control(channel: ControlChannel, on_reload: Callable[[Options], None]) -> None:
    """Handle supervisor commands until `Stop` arrives or the channel closes. `on_reload` applies reloaded options."""
    loop = asyncio.get_running_loop()
    stopped = asyncio.Event()

    def on_readable() -> None:
        try:
            records = channel.receive()
        except ChannelClosedError:
            stopped.set()
            return
        for record in records:
            if isinstance(record, Stop):
                stopped.set()
            elif isinstance(record, Reload):
                on_reload(record.options)
                channel.send(ReloadAck(loaded_at_ns=record.loaded_at_ns))
            elif isinstance(record, ChangeAccounts):
                # The monitor holds no account state, so it only needs to acknowledge.
                channel.send(ReloadAck(loaded_at_ns=record.loaded_at_ns))

    def on_writable() -> None:
        channel.flush()
        if not channel.has_pending:
            loop.remove_writer(channel.fd)

    channel.on_pending = lambda: loop.add_writer(channel.fd, on_writable)
    if channel.has_pending:
        loop.add_writer(channel.fd, on_writable)
    loop.add_reader(channel.fd, on_readable)
    await stopped.wait()
    loop.remove_reader(channel.fd)
    loop.remove_writer(channel.fd)
    channel.on_pending = None
