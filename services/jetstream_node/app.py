"""The role that keeps streams: lays its foundation, then runs it."""

from __future__ import annotations

import os
from typing import Final

import trio

from services.jetstream_node.file_keys import LockedError
from services.jetstream_node.foundation import lay_foundation
from services.jetstream_node.serving_loop import Serving
from services.jetstream_node.standing_by_loop import stand_by
from services.shared.runtime.control import ControlChannel, Failed
from services.shared.runtime.durable_file import DamagedFileError
from services.shared.runtime.held_directory import DirectoryHeldError
from services.shared.runtime.resource_limits import memory_bytes
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Level, Logger

SEED_BYTES: Final = 8


def run(plan: RolePlan) -> int:
    """Serves until told to stop; returns the exit code of the process."""
    channel = ControlChannel(plan.control) if plan.control is not None else None
    log = _log(plan, channel)
    try:
        foundation = lay_foundation(
            plan.options,
            log,
            name=plan.identity.server_name or plan.identity.server_id,
            seed=int.from_bytes(os.urandom(SEED_BYTES)),
            draw=os.urandom,
            machine_bytes=memory_bytes(),
            temporary=os.environ.get("TMPDIR", "/tmp"),
        )
    except LockedError as locked:
        log.error(f"JetStream is not available: {locked}")
        if channel is not None:
            trio.run(stand_by, channel, plan.options)
        return 0
    except (OSError, ValueError, DamagedFileError, DirectoryHeldError) as error:
        text = f"Can't start JetStream: {error}"
        if channel is not None:
            channel.send(Failed(text=text))
        else:
            log.fatal(text)
        return 1
    return trio.run(Serving(plan, channel, foundation).serve)


def _log(plan: RolePlan, channel: ControlChannel | None) -> Logger:
    """Lines go to the supervisor, or to standard error without one."""

    def emit(level: Level, text: str) -> None:
        if channel is not None:
            channel.send_log(level, text)
        else:
            os.write(2, f"[{plan.node_pid}] [{level}] {text}\n".encode(errors="replace"))

    return Logger(emit, debug=plan.options.log.debug, trace=plan.options.log.trace)
