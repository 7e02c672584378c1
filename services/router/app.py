"""Router entry point: start the engine, then import and run the event loop."""

from __future__ import annotations

import os

from natsfleet.router.startup import ENTROPY_BYTES, build_core
from natsfleet.shared.process import garbage
from natsfleet.shared.process.control import ControlChannel, Failed, create_logger
from natsfleet.shared.process.role_plan import RolePlan


def run(plan: RolePlan) -> int:
    """Serve until stopped and return the process exit code."""
    channel = ControlChannel(plan.control, plan.options) if plan.control is not None else None
    log = create_logger(plan, channel)
    try:
        core = build_core(plan, log, entropy=os.urandom(ENTROPY_BYTES))
    except ValueError as error:
        # The configuration is invalid, so a restart would not help.
        if channel is not None:
            channel.send(Failed(text=str(error)))
        else:
            log.fatal(str(error))
        return 1
    garbage.pause()
    # Importing trio is slow, so do it after the engine has started sending INFO to clients.
    import trio

    from natsfleet.router.server import serve

    garbage.resume()
    trio.run(serve, plan, channel, core)
    return 0
