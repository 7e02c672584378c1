"""The supervisor's event loop: waits for signals, control messages and timers.

Events are handled one at a time, in order, and only `poll` blocks. A role that dies is restarted while the others keep
running. The loop ends when all roles have exited after a shutdown. It uses no threads, so forking stays safe. The
signal, restart and shutdown policies are in `lifecycle`; `reload.coordinator` runs reloads.
"""

from __future__ import annotations

import os
import select
import signal
import time
from functools import partial
from typing import TYPE_CHECKING, Final, assert_never

from natsfleet.shared.process.control import (
    AccountLookupDone,
    ApplyJwts,
    Failed,
    Finished,
    LameDuck,
    LinesDropped,
    LogLine,
    LookupAccount,
    PrepareStop,
    Ready,
    ReceivedFromHub,
    ReloadAck,
    ReloadOutcome,
    RequestReload,
    Stop,
    StreamsReady,
    ToSupervisor,
)
from natsfleet.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    HTTP_API_LISTENER,
    LEAF_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
    Identity,
)
from natsfleet.shared.process.signal_pipe import SignalPipe
from natsfleet.shared.telemetry.log import Origin
from natsfleet.supervisor.lifecycle.network_watch import NetworkWatch
from natsfleet.supervisor.lifecycle.restarts import FAILED_STARTS_MAX, RestartSchedule
from natsfleet.supervisor.lifecycle.role_process import RoleProcess, describe_exit, fork
from natsfleet.supervisor.lifecycle.shutdown import CLOSE_TIMEOUT_NS, RELEASE_TIMEOUT_NS, Kill, RequestStop, Shutdown
from natsfleet.supervisor.lifecycle.signals import (
    Phase,
    SignalAction,
    decide_action,
    format_trapped_line,
    order_signals,
)
from natsfleet.supervisor.log.banner import ready_lines
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.maintenance_socket import MaintenanceSocket
from natsfleet.supervisor.node.roles import JETSTREAM, RESOLVER
from natsfleet.supervisor.node.state import Node
from natsfleet.supervisor.reload.coordinator import ReloadCoordinator
from natsfleet.supervisor.reload.reloader import Reloader
from natsfleet.supervisor.status_files import StatusFiles

if TYPE_CHECKING:
    from natsfleet.supervisor.site.recent_log import RecentLog
    from natsfleet.supervisor.site.service import SiteService

CLOSED_CHANNEL_GRACE_NS: Final = 2_000_000_000
"""How long a role may keep running after its control channel closes, before it is killed."""
QUIT_DUMP_SECONDS: Final = 0.5
EXIT_FAILED: Final = 1
EXIT_QUIT: Final = 2
_CLIENT_LISTENERS: Final = (NATS_LISTENER, WEBSOCKET_LISTENER, MQTT_LISTENER, LEAF_LISTENER, HTTP_API_LISTENER)
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGUSR2)
_PEER_LISTENERS: Final = (CLUSTER_LISTENER, GATEWAY_LISTENER)


class SupervisorLoop:
    """Supervises the roles of a node after their first start."""

    def __init__(
        self,
        node: Node,
        *,
        identity: Identity,
        running: dict[str, RoleProcess],
        log: LogWriter,
        status_files: StatusFiles,
        reloader: Reloader,
    ) -> None:
        self._node = node
        self._identity = identity
        self._running = running
        self._log = log
        self._status_files = status_files
        self._reloads = ReloadCoordinator(
            reloader,
            running=running,
            log=log,
            status_files=status_files,
            wall_ns=time.time_ns,
            monotonic_ns=time.monotonic_ns,
        )
        self._specs = {spec.name: spec for spec in node.plan.roles}
        self._has_router = any(spec.number for spec in node.plan.roles)
        self._restarts = RestartSchedule()
        self._network = NetworkWatch() if node.is_separate else None
        self._finished: set[str] = set()
        self._enter_phase(Phase.SERVING)
        self._ready_logged = False
        self._shutdown: Shutdown | None = None
        self._exit_code = 0
        self._maintenance: MaintenanceSocket | None = None
        self._site: SiteService | None = None
        self.wants_restart = False
        """Whether the node has stopped in order to start again with other settings from its hub."""

    def serve_hub(self, recent_log: RecentLog) -> None:
        """Take settings from the hub of this enrolled site, and give it the log."""
        from natsfleet.supervisor.site.service import SiteService

        self._site = SiteService(
            self._reloads, recent_log, running=self._running, log=self._log, restart_node=self._begin_restart
        )
        self._site.trial.start()

    def run(self, signals: SignalPipe) -> int:
        """Run until all roles have exited after a shutdown, and return the exit code."""
        self._status_files.start(since=_now(), options=self._reloads.options)
        self._open_maintenance_socket()
        self._reap()  # children may have exited before SIGCHLD was handled
        while True:
            self._run_timers(time.monotonic_ns())
            if self._shutdown is not None and not self._running:
                return self._exit_code
            self._wait(signals)

    def _open_maintenance_socket(self) -> None:
        try:
            self._maintenance = MaintenanceSocket(self._node, self._identity, reloads=self._reloads, log=self._log)
        except OSError as error:
            self._log.write("WRN", f"Cannot open the maintenance socket, so tools must use the client port: {error}")
        else:
            self._status_files.write_key(self._maintenance.key)

    # Polling

    def _wait(self, signals: SignalPipe) -> None:
        poller = select.poll()
        poller.register(signals.fileno(), select.POLLIN)
        by_channel = {process.channel.fd: process for process in self._running.values() if not process.is_closed}
        by_output = {process.output_fd: process for process in self._running.values()}
        by_output.pop(-1, None)
        for fd, process in by_channel.items():
            poller.register(fd, select.POLLIN | (select.POLLOUT if process.channel.has_pending else 0))
        for fd in by_output:
            poller.register(fd, select.POLLIN)
        log_fd = self._log.pending_fileno()
        if log_fd is not None:
            poller.register(log_fd, select.POLLOUT)
        if (maintenance := self._maintenance) is not None:
            poller.register(maintenance, select.POLLIN)
        for fd, events in poller.poll(self._timeout_ms(time.monotonic_ns())):
            if fd == log_fd:
                self._log.flush()
            elif maintenance is not None and fd == maintenance.fileno():
                maintenance.serve(is_serving=self._phase is Phase.SERVING)
            elif fd in by_channel:
                self._serve_channel(by_channel[fd], events)
            elif fd in by_output:
                self._log_output(by_output[fd], by_output[fd].read_output())
        # Handle signals last, so that a role's final messages are processed before its exit.
        for signum in order_signals(signals.read()):
            self._on_signal(signum)

    def _timeout_ms(self, now_ns: int) -> int | None:
        timers = [self._restarts.next_deadline_ns(), self._reloads.next_deadline_ns()]
        timers += [process.kill_at_ns for process in self._running.values()]
        if self._shutdown is not None:
            timers.append(self._shutdown.next_deadline_ns(frozenset(self._running)))
        elif self._network is not None:
            timers.append(self._network.due_ns)
        if self._site is not None and self._phase is Phase.SERVING:
            timers.append(self._site.trial.next_deadline_ns())
        deadlines = [at_ns for at_ns in timers if at_ns is not None]
        if not deadlines:
            return None
        return max(0, -((now_ns - min(deadlines)) // 1_000_000))  # rounded up

    def _serve_channel(self, process: RoleProcess, events: int) -> None:
        if events & select.POLLOUT:
            process.channel.flush()
        if not events & ~select.POLLOUT:
            return
        for record in process.receive():
            self._on_message(process, record)
        if process.is_closed and process.kill_at_ns is None:
            process.kill_at_ns = time.monotonic_ns() + CLOSED_CHANNEL_GRACE_NS

    def _run_timers(self, now_ns: int) -> None:
        for process in self._running.values():
            if process.kill_at_ns is not None and now_ns >= process.kill_at_ns:
                process.kill_at_ns = None
                process.kill()
        self._reloads.poll(now_ns)
        if self._site is not None and self._phase is Phase.SERVING:
            self._site.trial.poll(now_ns)
        if self._shutdown is None and self._network is not None and now_ns >= self._network.due_ns:
            self._check_network(self._network, now_ns)
        if self._shutdown is not None:
            self._step_shutdown(self._shutdown, now_ns)
            return
        for name, incarnation in self._restarts.pop_due(now_ns).items():
            self._restart(name, incarnation)

    def _check_network(self, network: NetworkWatch, now_ns: int) -> None:
        from natsfleet.shared.linux.interfaces import hosts_by_interface  # lazy: only needed for a separate role

        try:
            is_lost = network.is_lost(hosts_by_interface(), now_ns=now_ns)
        except Exception as error:  # a sandbox may forbid netlink sockets, and no watcher may end the node
            self._log.write("WRN", f"Cannot list the network interfaces, so their loss will not be noticed: {error}")
            self._network = None
            return
        if is_lost:
            self._fail("All network interfaces are gone; exiting, so that a restart joins the new network")

    def _fail(self, reason: str) -> None:
        self._log.write("FTL", reason)
        self._exit_code = EXIT_FAILED
        self._begin_shutdown()

    def _begin_restart(self) -> None:
        self.wants_restart = True
        self._begin_shutdown()

    # Signals

    def _on_signal(self, signum: int) -> None:
        line = format_trapped_line(signum)
        if line is not None:
            self._log.write("INF", line)
        if self._site is not None and signum in _STOP_SIGNALS:
            self.wants_restart = False
            self._site.trial.stop()
        action = decide_action(signum, self._phase, in_phase_ns=time.monotonic_ns() - self._phase_since_ns)
        match action:
            case SignalAction.REAP:
                self._reap()
            case SignalAction.STOP:
                self._begin_shutdown()
            case SignalAction.FORCE_STOP:
                if self._shutdown is not None:
                    self._shutdown.force()
            case SignalAction.RELOAD:
                self._reloads.reload()
            case SignalAction.REOPEN_LOG:
                self._log.reopen()
            case SignalAction.LAME_DUCK:
                self._enter_lame_duck()
            case SignalAction.DUMP_AND_QUIT:
                self._dump_and_quit()
            case SignalAction.IGNORE:
                return
            case _:
                assert_never(action)

    def _enter_phase(self, phase: Phase) -> None:
        self._phase = phase
        self._phase_since_ns = time.monotonic_ns()

    def _enter_lame_duck(self) -> None:
        self._enter_phase(Phase.LAME_DUCK)
        self._restarts.cancel_all()
        self._log.write("INF", "Entering lame duck mode, stop accepting new clients")
        # The kernel keeps accepting connections as long as any process holds the listening socket.
        self._node.close_listeners(_CLIENT_LISTENERS)
        for process in self._running.values():
            process.send(LameDuck())
        self._end_lame_duck_if_finished()

    def _end_lame_duck_if_finished(self) -> None:
        essential = {name for name, spec in self._specs.items() if spec.essential}
        if self._phase is Phase.LAME_DUCK and not (essential & set(self._running)) - self._finished:
            self._begin_shutdown()

    def _begin_shutdown(self) -> None:
        if self._shutdown is not None:
            return
        self._node.close_listeners(_PEER_LISTENERS + (() if self._phase is Phase.LAME_DUCK else _CLIENT_LISTENERS))
        self._enter_phase(Phase.STOPPING)
        self._restarts.cancel_all()
        self._log.write("INF", "Initiating Shutdown...")
        timeout_ns = CLOSE_TIMEOUT_NS if self._reloads.options.mqtt is None else RELEASE_TIMEOUT_NS
        routers = [each for each in self._running.values() if each.spec.number]
        for router in routers:
            router.send(PrepareStop(timeout_ns=timeout_ns))
        self._shutdown = Shutdown(
            self._specs,
            releasing=[router.spec.name for router in routers if router.ready_since_ns],
            release_deadline_ns=self._phase_since_ns + timeout_ns,
        )

    def _step_shutdown(self, shutdown: Shutdown, now_ns: int) -> None:
        for action in shutdown.step(frozenset(self._running), now_ns=now_ns):
            match action:
                case RequestStop():
                    self._running[action.role].send(Stop(grace_ns=action.grace_ns))
                case Kill():
                    self._log.write("WRN", f"Role {action.role} did not stop in time, killing it")
                    self._running[action.role].kill()
                case _:
                    assert_never(action)

    def _dump_and_quit(self) -> None:
        """Dump the stacks of all processes to standard error and exit immediately."""
        import faulthandler  # lazy: only needed here

        deadline = time.monotonic() + QUIT_DUMP_SECONDS
        for process in self._running.values():
            process.kill(signal.SIGQUIT)
        stderr = select.poll()
        stderr.register(2, select.POLLOUT)
        if any(event & select.POLLOUT for _, event in stderr.poll(0)):
            faulthandler.dump_traceback(file=2)
        while self._running and time.monotonic() < deadline:
            self._reap()
            time.sleep(0.01)
        self._status_files.close()
        self._log.close()
        os._exit(EXIT_QUIT)

    # Roles

    def _on_message(self, process: RoleProcess, record: ToSupervisor) -> None:
        match record:
            case LogLine():
                self._log.write(record.level, record.text, Origin(process.spec.name, record.about))
            case LinesDropped():
                self._log.write("WRN", f"Role {process.spec.name} dropped {record.count} log lines")
            case Ready():
                self._on_ready(process, record)
            case StreamsReady():
                self._report_streams(record)
            case Failed() if self._serves_without(process):
                self._log.write("ERR", record.text)
            case Failed():
                self._fail(record.text)
            case Finished() if self._shutdown is not None:
                self._shutdown.on_released(process.spec.name)
            case Finished():
                self._finished.add(process.spec.name)
                self._end_lame_duck_if_finished()
            case RequestReload():
                self._reloads.reload(partial(self._report_reload, process.spec.name, record.request_id))
            case ReceivedFromHub():
                if self._site is not None and self._phase is Phase.SERVING:
                    self._site.on_message(record.message)
            case ApplyJwts():
                self._reloads.update_accounts(
                    record, partial(self._report_reload, process.spec.name, record.request_id)
                )
            case LookupAccount() | AccountLookupDone():
                self._relay_account_lookup(record)
            case ReloadAck():
                self._reloads.on_applied(process.spec.name, loaded_at_ns=record.loaded_at_ns)
            case _:
                assert_never(record)

    def _report_reload(self, role: str, request_id: int, error: str) -> None:
        if role in self._running:
            self._running[role].send(ReloadOutcome(request_id=request_id, error=error))

    def _serves_without(self, process: RoleProcess) -> bool:
        """Return whether the node has clients to serve while this role cannot start, for example on a failing disk."""
        return self._ready_logged and process.incarnation > 0 and not process.spec.number and self._has_router

    def _relay_account_lookup(self, record: LookupAccount | AccountLookupDone) -> None:
        """Relay an account lookup from a router to the resolver, or the result back."""
        for process in self._running.values():
            if (RESOLVER in process.spec.needs) == isinstance(record, LookupAccount):
                process.send(record)

    def _report_streams(self, record: StreamsReady) -> None:
        self._reloads.on_streams_report(are_open=not record.opening_accounts)
        for process in self._running.values():
            if process.spec.number:
                process.send(record)

    def _on_ready(self, process: RoleProcess, record: Ready) -> None:
        name = process.spec.name
        process.ready_since_ns = time.monotonic_ns()
        ports = self._node.get_ports(process.spec)
        self._status_files.mark_ready(
            name, pid=process.pid, ports={**ports, **record.ports}, since=_now(), problem=record.problem
        )
        self._reloads.on_role_ready(process)
        if self._site is not None and process.spec.number:
            self._site.trial.report()
        if process.incarnation > 0:
            self._log.write("INF", f"Role {name} is ready again (pid {process.pid})")
        if JETSTREAM in process.spec.needs:
            self._report_streams(StreamsReady())
        if self._ready_logged or self._phase is not Phase.SERVING or not self._essential_roles_ready():
            return
        self._ready_logged = True
        options = self._reloads.options
        for level, text in ready_lines(options, self._node.plan, addresses=self._node.addresses):
            self._log.write(level, text)
        self._status_files.write_ports_file(options.ports_file_dir)
        if self._site is not None:
            self._site.trial.on_node_ready()

    def _essential_roles_ready(self) -> bool:
        return all(
            name in self._running and self._running[name].ready_since_ns is not None
            for name, spec in self._specs.items()
            if spec.essential
        )

    def _log_output(self, process: RoleProcess, lines: list[str]) -> None:
        for line in lines:
            self._log.write("ERR", f"Role {process.spec.name}: {line}", Origin(process.spec.name))

    def _reap(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)  # also reaps orphans when running as PID 1
            except ChildProcessError:
                return
            if pid == 0:
                return
            for process in list(self._running.values()):
                if process.pid == pid:
                    self._on_exit(process, status)

    def _on_exit(self, process: RoleProcess, status: int) -> None:
        name = process.spec.name
        records, lines = process.drain()
        for record in records:
            self._on_message(process, record)
        self._log_output(process, lines)
        process.close()
        del self._running[name]
        self._node.forget_clients(process.spec)
        self._reloads.on_role_exit(name)
        self._status_files.mark_down(name)
        if self._phase is Phase.STOPPING:
            return
        exit_message = f"Role {name} (pid {process.pid}) {describe_exit(status)}"
        if self._phase is Phase.LAME_DUCK:
            self._log.write("ERR", f"{exit_message} in lame duck mode")
            self._end_lame_duck_if_finished()
            return
        is_requested = os.waitstatus_to_exitcode(status) == os.EX_TEMPFAIL
        self._schedule_restart(process, exit_message, is_requested=is_requested)

    def _schedule_restart(self, process: RoleProcess, exit_message: str, *, is_requested: bool) -> None:
        name, now_ns = process.spec.name, time.monotonic_ns()
        delay_ns = self._restarts.on_exit(
            name, ready_since_ns=process.ready_since_ns, now_ns=now_ns, may_give_up=not self._serves_without(process)
        )
        if delay_ns is None:
            self._log.write("ERR", exit_message)
            self._fail(f"Role {name} failed to start: it exited {FAILED_STARTS_MAX} times before becoming ready")
        else:
            when = f"in {delay_ns // 1_000_000} ms" if delay_ns else "immediately"
            self._log.write("INF" if is_requested else "ERR", f"{exit_message}, restarting {when}")

    def _restart(self, name: str, incarnation: int) -> None:
        spec, options = self._specs[name], self._reloads.options
        plan = self._node.build_role_plan(spec, options=options, identity=self._identity, incarnation=incarnation)
        self._running[name] = RoleProcess(spec, fork(spec), plan)


def _now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
