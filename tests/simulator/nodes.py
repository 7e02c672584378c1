"""A simulated node: the real router and the real JetStream role, which this module starts in the supervisor's place."""

from __future__ import annotations

import os
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import trio

from natsfleet.jetstream_node.main_loop import JetStreamService
from natsfleet.jetstream_node.resources import open_resources
from natsfleet.jetstream_node.wiring import Core
from natsfleet.router.config.compiler import enabled_cluster, enabled_mqtt
from natsfleet.router.server import serve
from natsfleet.router.startup import ENTROPY_BYTES, build_core
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process import control
from natsfleet.shared.process.control import ChannelClosedError, ControlChannel, create_logger
from natsfleet.shared.process.node_identity import make_identity
from natsfleet.shared.process.role_plan import (
    CLUSTER_LISTENER,
    JETSTREAM_ROLE,
    LEAF_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    ROUTER_ROLE,
    RolePlan,
)
from natsfleet.shared.role_link.fd_passing import RENDEZVOUS, make_rendezvous
from natsfleet.supervisor.node.roles import ROLES
from tests.simulator.log import Log
from tests.simulator.machines import MACHINES
from tests.simulator.marks import Failure
from tests.simulator.network import Network
from tests.simulator.processes import Machine, Process, Scheduler

CLIENT_PORT = 4222
ROUTE_PORT = 6222
MQTT_PORT = 1883
LEAF_PORT = 7422
MEMORY_BYTES = 4 << 30
ROLE_NAMES = (ROUTER_ROLE, JETSTREAM_ROLE)
_STOP_GRACE_NS = {role.name: role.stop_grace_ns for role in ROLES}


class Surroundings(NamedTuple):
    directory: Path
    scheduler: Scheduler
    network: Network
    log: Log
    nursery: trio.Nursery


@dataclass
class Role:
    process: Process
    channel: ControlChannel
    lock_fd: int | None = None
    engine: ForwardingEngine | None = None
    is_ready: bool = False
    has_finished: trio.Event = field(default_factory=trio.Event)
    has_ended: trio.Event = field(default_factory=trio.Event)


def _list_ports(options: Options) -> dict[str, int]:
    """Each listener has its usual port, whichever the configuration names."""
    ports = {NATS_LISTENER: CLIENT_PORT}
    if enabled_cluster(options):
        ports[CLUSTER_LISTENER] = ROUTE_PORT
    if enabled_mqtt(options):
        ports[MQTT_LISTENER] = MQTT_PORT
    if options.leafnodes is not None and options.leafnodes.port:
        ports[LEAF_LISTENER] = LEAF_PORT
    return ports


class Node:
    """`host`, `client_port`, `is_ready` and `log_text` are what the test kit needs of a server."""

    client_port = CLIENT_PORT

    def __init__(self, name: str, surroundings: Surroundings) -> None:
        self.name, self.directory = name, surroundings.directory / name
        _, self._scheduler, self._network, self._log, self._nursery = surroundings
        self.machine = Machine(str(self.directory), on_power_loss=self.cut_power)
        self.interface = self._network.add_host(self.machine)
        self.host = self.interface.ip
        self.options: Options | None = None
        self.roles: dict[str, Role] = {}
        """The roles that are running."""
        self.jetstream: Core | None = None
        """The parts of the latest JetStream role."""
        self.has_lost_power = trio.Event()
        self._incarnations = Counter[str]()
        self._is_stopping = False
        self._lines: list[str] = []

    @property
    def server_id(self) -> str:
        return self._identity.server_id

    @property
    def is_ready(self) -> bool:
        return ROUTER_ROLE in self.roles and self.roles[ROUTER_ROLE].is_ready

    @property
    def has_started(self) -> bool:
        return all(name in self.roles and self.roles[name].is_ready for name in ROLE_NAMES)

    def log_text(self) -> str:
        """Return what the roles have logged since the node has started."""
        return "\n".join(self._lines)

    # Starting

    def configure(self, config: str) -> None:
        """Set the configuration of the next start, which can include files of the node's directory."""
        text = f'fleet {{ stream_workers: 1 }}\n{config}\nserver_name: {self.name}, listen: "{self.host}:{CLIENT_PORT}"'
        # The simulator has no pool of I/O threads.
        content = text.replace("fleet {", "fleet { engine_threads: 1,").encode()
        flags = FlagOverrides(config_file=str(self.directory / f"{self.name}.conf"))

        def read_file(path: str) -> bytes:
            return content if path == flags.config_file else Path(path).read_bytes()

        self.options = load_options(flags=flags, environ={}, read_file=read_file).options

    def start(self) -> None:
        self._identity, self._started_ns = make_identity(server_name=self.name), time.time_ns()
        self._rendezvous = dict(zip(ROLE_NAMES, make_rendezvous(), strict=True))
        self._incarnations.clear()
        self._lines.clear()
        self._is_stopping, self.has_lost_power = False, trio.Event()
        self._ports = _list_ports(self.options)
        for listener, port in self._ports.items():
            bound = self._network.bind(self.interface, port)
            # The router of a cluster opens the clients' ports itself, once it is ready.
            if listener not in (NATS_LISTENER, MQTT_LISTENER) or CLUSTER_LISTENER not in self._ports:
                bound.listen()
        for name in ROLE_NAMES:
            self.start_role(name)

    def start_role(self, name: str) -> None:
        ours, theirs = socket.socketpair()
        sockets = {RENDEZVOUS: os.dup(self._rendezvous[name])}
        if name == ROUTER_ROLE:
            sockets |= {key: self.interface.listeners[port].dup().detach() for key, port in self._ports.items()}
        plan = RolePlan(
            role=name,
            options=self.options,
            identity=self._identity,
            sockets=sockets,
            ports=self._ports,
            control=theirs.detach(),
            node_pid=os.getpid(),
            started_ns=self._started_ns,
            incarnation=self._incarnations[name],
        )
        self._incarnations[name] += 1
        self.roles[name] = role = Role(Process(self.machine, self._scheduler), ControlChannel(ours.detach()))
        self._scheduler.spawn(self._nursery, role.process, lambda: self._run_role(plan, role))
        self._scheduler.spawn(self._nursery, self._scheduler.outside, lambda: self._read_records(name, role))

    async def _run_role(self, plan: RolePlan, role: Role) -> None:
        """Do what the role's `app.run` does before it starts trio."""
        channel = ControlChannel(plan.control)
        log = create_logger(plan, channel)
        if plan.role == ROUTER_ROLE:
            core = build_core(plan, log, entropy=os.urandom(ENTROPY_BYTES))
            role.engine = core.engine
            await serve(plan, channel, core)
        else:
            resources = open_resources(
                plan.options,
                log,
                name=self.name,
                seed=int.from_bytes(os.urandom(8)),
                random_bytes=os.urandom,
                host_memory_bytes=MEMORY_BYTES,
                temp_dir="",
            )
            service = JetStreamService(plan, channel, resources)
            role.lock_fd, role.engine, self.jetstream = resources.lock_fd, resources.engine, service._core
            await service.serve()
        self._log.write(self.name, f"the {plan.role} has exited")
        self.kill_role(plan.role)
        if not self._is_stopping:
            self.start_role(plan.role)

    async def _read_records(self, name: str, role: Role) -> None:
        actor = f"{self.name} {name.removesuffix('_node')}"
        with suppress(ChannelClosedError):
            while True:
                await trio.lowlevel.wait_readable(role.channel.fd)
                for record in role.channel.receive():
                    match record:
                        case control.LogLine(level=level, text=text):
                            self._lines.append(f"[{level}] {text}")
                            self._log.write(actor, self._lines[-1])
                        case control.Ready():
                            role.is_ready = True
                            self._log.write(actor, "is ready")
                            if name == JETSTREAM_ROLE and ROUTER_ROLE in self.roles:
                                self.roles[ROUTER_ROLE].channel.send(control.StreamsReady())
                        case control.Finished():
                            role.has_finished.set()
                        case control.Failed(text=text):
                            raise Failure(f"the {name} of {self.name} has failed: {text}")

    # Ending

    def kill_role(self, name: str, *, loses_output: bool = False) -> None:
        role = self.roles.pop(name)
        role.process.kill()
        if role.lock_fd is not None:
            os.close(role.lock_fd)
        if name == ROUTER_ROLE:
            MACHINES.close_connections(self.machine.number, loses_output)
        role.has_ended.set()

    def kill(self, *, loses_output: bool = False) -> None:
        for name in list(self.roles):
            self.kill_role(name, loses_output=loses_output)
        self._network.close_listeners(self.interface)

    def cut_power(self) -> None:
        self.kill(loses_output=True)
        self._log.write(self.name, f"has lost power, and {MACHINES.cut_power(self.machine.number)} sectors")
        self.has_lost_power.set()

    async def stop(self) -> bool:
        """Stop the roles in the supervisor's order. Return false if one has outlasted its grace period and was killed."""
        self._is_stopping = is_clean = True
        await self._command(ROUTER_ROLE, control.PrepareStop(timeout_ns=10**9), 1, lambda role: role.has_finished)
        for name in reversed(ROLE_NAMES):
            grace_ns = _STOP_GRACE_NS[name]
            await self._command(name, control.Stop(grace_ns=grace_ns), grace_ns / 1e9, lambda role: role.has_ended)
            if name in self.roles:
                self._log.write(self.name, f"the {name} has outlasted its grace period")
                self.kill_role(name)
                is_clean = False
        self.kill()
        return is_clean

    async def _command(
        self, name: str, command: control.ToRole, timeout_s: float, get_event: Callable[[Role], trio.Event]
    ) -> None:
        if role := self.roles.get(name):
            role.channel.send(command)
            with trio.move_on_after(timeout_s):
                await get_event(role).wait()
