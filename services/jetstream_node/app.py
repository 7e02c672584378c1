"""Entry point of the JetStream role. With a store that cannot be decrypted, it stands by and the node runs without it."""

from __future__ import annotations

import os
from typing import Final, assert_never

import trio

from natsfleet.jetstream_node.main_loop import JetStreamService
from natsfleet.jetstream_node.resources import open_resources
from natsfleet.jetstream_node.storage.directory import describe_denied_access
from natsfleet.jetstream_node.storage.encryption import DecryptionError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.files.directory_lock import DirectoryLockedError
from natsfleet.shared.linux.process import memory_bytes
from natsfleet.shared.process.control import (
    AccountLookupDone,
    CatchUp,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    LookupAccount,
    PrepareStop,
    Ready,
    Reload,
    ReloadAck,
    ReloadOutcome,
    ReloadRejections,
    SendToHub,
    Stop,
    StreamsReady,
    create_logger,
)
from natsfleet.shared.process.control_task import SupervisorCommand, run_control
from natsfleet.shared.process.role_plan import RolePlan

SEED_BYTES: Final = 8


async def run_standby(channel: ControlChannel, options: Options, problem: str) -> None:
    """Acknowledge control commands until the supervisor stops the role or exits."""
    with trio.CancelScope() as scope:

        async def handle_command(command: SupervisorCommand) -> None:
            match command:
                case Stop():
                    scope.cancel()
                case LameDuck():
                    channel.send(Finished())
                case Reload():
                    channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
                case (
                    ReloadOutcome()
                    | CatchUp()
                    | StreamsReady()
                    | ReloadRejections()
                    | SendToHub()
                    | PrepareStop()
                    | LookupAccount()
                    | AccountLookupDone()
                ):
                    return
                case _:
                    assert_never(command)

        channel.send(Ready(problem=problem))
        await run_control(channel, handle_command, options=options)


def run(plan: RolePlan) -> int:
    """Run the role until it is stopped and return the process exit code."""
    channel = ControlChannel(plan.control, plan.options) if plan.control is not None else None
    log = create_logger(plan, channel)
    try:
        if plan.options.fleet.declarations or plan.options.fleet.edge:
            from natsfleet.jetstream_node.declarations.checks import check_options  # Lazy import: few nodes have any.

            check_options(plan.options)
        resources = open_resources(
            plan.options,
            log,
            name=plan.identity.server_name or plan.identity.server_id,
            seed=int.from_bytes(os.urandom(SEED_BYTES)),
            random_bytes=os.urandom,
            host_memory_bytes=memory_bytes(),
            temp_dir=os.environ.get("TMPDIR", "/tmp"),
        )
    except DecryptionError as locked:
        log.error(f"JetStream is not available: {locked}")
        if channel is not None:
            trio.run(run_standby, channel, plan.options, str(locked))
        return 0
    except (OSError, ValueError, CorruptFileError, DirectoryLockedError) as error:
        text = f"Can't start JetStream: {error}"
        if isinstance(error, PermissionError) and (path := error.filename or plan.options.store_dir):
            text = f"{text}. {describe_denied_access(path)}"
        elif isinstance(error, NotADirectoryError | FileExistsError):
            text = f"Can't start JetStream: storage directory is not a directory: {error}"
        if channel is not None:
            channel.send(Failed(text=text))
        else:
            log.fatal(text)
        return 1
    return trio.run(JetStreamService(plan, channel, resources).serve)
