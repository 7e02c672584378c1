"""A simulated node: the real routers and the real JetStream role, which this module starts in the supervisor's place."""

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
from msgspec.structs import replace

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
from natsfleet.shared.role_link.fd_passing import make_rendezvous
from natsfleet.supervisor.node import state
from natsfleet.supervisor.node.plan import plan_node
from natsfleet.supervisor.node.roles import ROLES, RoleSpec
from natsfleet.supervisor.node.startup import open_client_counts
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
SECOND_ROUTER_ROLE = f"{ROUTER_ROLE}-2"
_SIMULATED_ROLES = tuple(role for role in ROLES if role.name in (ROUTER_ROLE, JETSTREAM_ROLE))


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
        self.specs: dict[str, RoleSpec] = {}
        """The roles of the latest start."""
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
    def router_names(self) -> list[str]:
        return [name for name, spec in self.specs.items() if spec.number]

    @property
    def is_ready(self) -> bool:
        return self._are_ready(self.router_names)

    @property
    def has_started(self) -> bool:
        return self._are_ready(list(self.specs))

    def _are_ready(self, names: list[str]) -> bool:
        return bool(names) and all(name in self.roles and self.roles[name].is_ready for name in names)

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
        self._identity = make_identity(server_name=self.name)
        plan = plan_node(self.options, roles=_SIMULATED_ROLES)
        self.specs = {spec.name: spec for spec in plan.roles}
        # The supervisor's own code decides which role gets which end of a rendezvous.
        self._state = state.Node(
            plan=plan,
            listeners={},
            extra_router_listeners={},
            rendezvous={spec.number: state.Rendezvous(*make_rendezvous()) for spec in plan.roles if spec.number},
            is_separate=False,
            program="natsfleet",
            argv=(),
            pid=os.getpid(),
            started_ns=time.time_ns(),
            commit="",
            client_counts=open_client_counts(plan),
        )
        self._incarnations.clear()
        self._lines.clear()
        self._is_stopping, self.has_lost_power = False, trio.Event()
        self._ports = _list_ports(self.options)
        self._listeners = {spec.name: self._bind_listeners(spec) for spec in plan.roles}
        for name in self.specs:
            self.start_role(name)

    def _bind_listeners(self, spec: RoleSpec) -> dict[str, socket.socket]:
        listeners = {}
        for listener, port in self._ports.items():
            if listener not in spec.listeners:
                continue
            listeners[listener] = self._network.bind(self.interface, port)
            # The router of a cluster opens the clients' ports itself, once it is ready.
            if listener not in (NATS_LISTENER, MQTT_LISTENER) or CLUSTER_LISTENER not in self._ports:
                listeners[listener].listen()
        return listeners

    def start_role(self, name: str) -> None:
        ours, theirs = socket.socketpair()
        plan = self._state.build_role_plan(
            self.specs[name], options=self.options, identity=self._identity, incarnation=self._incarnations[name]
        )
        sockets = {key: os.dup(fd) for key, fd in plan.sockets.items()}
        sockets |= {key: listener.dup().detach() for key, listener in self._listeners[name].items()}
        plan = replace(plan, sockets=sockets, ports=self._ports, control=theirs.detach())
        self._incarnations[name] += 1
        self.roles[name] = role = Role(Process(self.machine, self._scheduler), ControlChannel(ours.detach()))
        self._scheduler.spawn(self._nursery, role.process, lambda: self._run_role(plan, role))
        self._scheduler.spawn(self._nursery, self._scheduler.outside, lambda: self._read_records(name, role))

    async def _run_role(self, plan: RolePlan, role: Role) -> None:
        """Do what the role's `app.run` does before it starts trio."""
        channel = ControlChannel(plan.control)
        log = create_logger(plan, channel)
        if plan.role in self.router_names:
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
                            if name == JETSTREAM_ROLE:
                                self._send(self.router_names, control.StreamsReady())
                        case control.Finished():
                            role.has_finished.set()
                        case control.Failed(text=text):
                            raise Failure(f"the {name} of {self.name} has failed: {text}")

    # Ending

    def kill_role(self, name: str, *, loses_output: bool = False) -> None:
        role = self.roles.pop(name)
        role.process.kill()
        self._state.forget_clients(self.specs[name])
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
        await self._command(self.router_names, control.PrepareStop(timeout_ns=10**9), 1, lambda role: role.has_finished)
        for stage in ([JETSTREAM_ROLE], self.router_names):
            grace_ns = self.specs[stage[0]].stop_grace_ns
            await self._command(stage, control.Stop(grace_ns=grace_ns), grace_ns / 1e9, lambda role: role.has_ended)
            for name in stage:
                if name in self.roles:
                    self._log.write(self.name, f"the {name} has outlasted its grace period")
                    self.kill_role(name)
                    is_clean = False
        self.kill()
        return is_clean

    async def _command(
        self, names: list[str], command: control.ToRole, timeout_s: float, get_event: Callable[[Role], trio.Event]
    ) -> None:
        roles = self._send(names, command)
        with trio.move_on_after(timeout_s):
            for role in roles:
                await get_event(role).wait()

    def _send(self, names: list[str], command: control.ToRole) -> list[Role]:
        """Send a command to those of the roles that are running, and return them."""
        roles = [self.roles[name] for name in names if name in self.roles]
        for role in roles:
            role.channel.send(command)
        return roles
