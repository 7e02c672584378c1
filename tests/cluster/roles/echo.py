"""A minimal role that implements the control protocol, sends its PID on each connection and echoes its input."""

from __future__ import annotations

import json
import os
import socket

import trio

from natsfleet.shared.process.control import (
    CatchUp,
    ControlChannel,
    Finished,
    LameDuck,
    PrepareStop,
    Ready,
    Reload,
    ReloadAck,
    Stop,
)
from natsfleet.shared.process.control_task import SupervisorCommand, run_control
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.telemetry.log import Logger


def run(plan: RolePlan) -> int:
    trio.run(_Echo(plan).serve)
    return 0


class _Echo:
    def __init__(self, plan: RolePlan) -> None:
        assert plan.control is not None
        self.plan = plan
        self.channel = ControlChannel(plan.control, plan.options)
        self.log = Logger(self.channel.send_log, debug=plan.options.log.debug)
        self.connections = 0
        self.accept_scope = trio.CancelScope()
        self.root_scope = trio.CancelScope()
        self.is_lame_duck = False

    async def serve(self) -> None:
        with self.root_scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.run_control_channel)
                nursery.start_soon(self.accept, nursery)
                await trio.lowlevel.checkpoint()
                self.channel.send(Ready(ports={"extra": 7}))

    async def run_control_channel(self) -> None:
        await run_control(self.channel, self.on_command, options=self.plan.options)
        self.root_scope.cancel()

    async def on_command(self, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                self.log.info(f"{self.plan.role} stops")
                self.root_scope.cancel()
            case PrepareStop():
                self.channel.send(Finished())
            case LameDuck():
                self.is_lame_duck = True
                self.accept_scope.cancel()
                self.finish_if_idle()
            case CatchUp():
                self.channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
            case Reload():
                self.log.info(f"{self.plan.role} reloads {command.options.max_payload_bytes}")
                self.channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))

    def finish_if_idle(self) -> None:
        if self.is_lame_duck and self.connections == 0:
            self.channel.send(Finished())

    async def accept(self, nursery: trio.Nursery) -> None:
        listening = trio.socket.from_stdlib_socket(socket.socket(fileno=self.plan.sockets["nats"]))
        with self.accept_scope, listening:
            while True:
                connection, _ = await listening.accept()
                nursery.start_soon(self.echo, trio.SocketStream(connection))

    async def echo(self, stream: trio.SocketStream) -> None:
        self.connections += 1
        try:
            async with stream:
                facts = {"pid": os.getpid(), "server_id": self.plan.identity.server_id, "fds": _list_open_fds()}
                await stream.send_all(json.dumps(facts).encode() + b"\n")
                async for data in stream:
                    if data.startswith(b"log "):
                        count = int(data.split()[1])
                        for number in range(count):
                            self.log.info(f"line {number} of {count} " + "x" * 80)
                    if data.startswith(b"print"):
                        print("printed by the role", flush=True)
                    await stream.send_all(data)
        except trio.BrokenResourceError:
            return
        finally:
            self.connections -= 1
            self.finish_if_idle()


def _list_open_fds() -> list[str]:
    targets = []
    for name in os.listdir("/proc/self/fd"):
        try:
            targets.append(os.readlink(f"/proc/self/fd/{name}"))
        except OSError:
            continue
    return sorted(targets)
