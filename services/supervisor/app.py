"""Entry point of the supervisor: wires up its components and runs the node.

Top-level imports are limited to what is needed to fork the first role. The rest is imported while the roles start.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.shared.config.load import ConfigFiles
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.files.git_commit import read_git_commit
from natsfleet.shared.linux.process import read_uptime_ns, set_process_name
from natsfleet.shared.process import garbage
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.process.signal_pipe import SignalPipe
from natsfleet.shared.process.spawn import ForkedRole, fill_standard_descriptors
from natsfleet.shared.telemetry.log_stream import LogTargetError
from natsfleet.shared.telemetry.release import SERVER_PROGRAM
from natsfleet.supervisor.lifecycle.role_process import RoleProcess, fork
from natsfleet.supervisor.lifecycle.signals import HANDLED_SIGNALS
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.node.roles import ROLES, RoleSpec
from natsfleet.supervisor.node.startup import StartError, open_node
from natsfleet.supervisor.reload.result import ReloadFunction

if TYPE_CHECKING:
    from natsfleet.shared.process.readiness import RunDir
    from natsfleet.supervisor.site.recent_log import RecentLog

EXIT_FAILED: Final = 1
EXIT_INTERNAL_ERROR: Final = 70
DEFAULT_TEMP_DIR: Final = "/tmp"


def list_shared_modules(roles: Iterable[RoleSpec]) -> list[str]:
    """Return the modules that more than one of these roles would import."""
    users = Counter(module for role in roles for module in role.libraries)
    return [module for module, count in users.items() if count > 1]


def preload(modules: Iterable[str]) -> None:
    """Import the modules into this process. None of them may start a thread."""
    for module in modules:
        import_module(module)


class LaunchConfig(Struct, frozen=True, kw_only=True):
    """Startup parameters of a node.

    `program` is the name used in file names and syslog; `argv` is shown in monitoring.

    `preforked` holds the roles, by name, that were forked before the options were loaded and are waiting for their
    plans.
    """

    options: Options
    reload_config: ReloadFunction
    files: ConfigFiles = field(default_factory=ConfigFiles)
    check_options: Callable[[Options], None] = lambda options: None
    program: str = SERVER_PROGRAM
    argv: tuple[str, ...] = ()
    roles: tuple[RoleSpec, ...] = ROLES
    is_separate: bool = False
    preforked: Mapping[str, ForkedRole] = field(default_factory=dict)


def run_node(launch: LaunchConfig) -> int:
    """Run a node until it stops, and return the exit code."""
    started_ns = time.time_ns()
    fill_standard_descriptors()
    set_process_name(SERVER_PROGRAM)
    signals = SignalPipe(HANDLED_SIGNALS)
    options = launch.options
    try:
        log = LogWriter(options.log, pid=os.getpid(), ident=launch.program, as_json=options.fleet.log_format == "json")
    except LogTargetError as error:
        print(f"{time.strftime('%Y/%m/%d %H:%M:%S')} {error}", file=sys.stderr)
        from natsfleet.supervisor.site.restart import revert_failed_trial

        revert_failed_trial(str(error))
        return EXIT_FAILED
    recent_log = _keep_recent_log(options, log) if options.fleet.template_file and not launch.is_separate else None
    try:
        node = open_node(
            options,
            roles=launch.roles,
            program=launch.program,
            argv=launch.argv,
            started_ns=started_ns,
            is_separate=launch.is_separate,
        )
    except StartError as error:
        _log_start(log, options, identity=_make_identity(options))
        log.write("FTL", str(error))
        log.close()
        _end_site(recent_log, code=EXIT_FAILED, wants_restart=False)
        return EXIT_FAILED
    identity = _make_identity(options)
    forked = _fork_roles(node.plan.roles, launch.preforked)
    node = replace(node, forked_uptime_s=read_uptime_ns() / 1e9)

    # Send the roles their plans first, so that they start up while the remaining modules are imported.
    running = {}
    for role, process in forked.items():
        plan = node.build_role_plan(role, options=options, identity=identity, incarnation=0)
        running[role.name] = RoleProcess(role, process, plan)
    from natsfleet.supervisor.event_loop import SupervisorLoop
    from natsfleet.supervisor.log.banner import monitor_lines
    from natsfleet.supervisor.reload.reloader import Reloader
    from natsfleet.supervisor.status_files import StatusFiles

    status_files = StatusFiles(node, log, _open_run_dir(options, log))
    loop = SupervisorLoop(
        node,
        identity=identity,
        running=running,
        log=log,
        status_files=status_files,
        reloader=Reloader(
            options, launch.files, log=log, reload_config=launch.reload_config, check_options=launch.check_options
        ),
    )
    _log_start(log, options, identity=identity)
    if launch.files.drop_ins:
        log.write("INF", f"Using drop-in files: {', '.join(launch.files.drop_ins)}")
    for level, text in monitor_lines(node.plan, addresses=node.addresses):
        log.write(level, text)
    garbage.resume()
    try:
        if recent_log is not None:
            loop.serve_hub(recent_log)
        code = loop.run(signals)
        log.write("INF", "Server Exiting..")
    except Exception:
        code = EXIT_INTERNAL_ERROR  # the roles die with this process
        _log_traceback(log)
    status_files.close()
    log.close()
    _end_site(recent_log, code=code, wants_restart=loop.wants_restart)
    return code


def _keep_recent_log(options: Options, log: LogWriter) -> RecentLog:
    from natsfleet.shared.config.site_settings import find_site_directory
    from natsfleet.supervisor.site.recent_log import RecentLog

    recent_log = RecentLog(find_site_directory(options))
    log.on_line = recent_log.add
    return recent_log


def _end_site(recent_log: RecentLog | None, *, code: int, wants_restart: bool) -> None:
    """An enrolled site starts again instead of returning, if its hub's settings need that or have made it fail."""
    if recent_log is None:
        return
    from natsfleet.supervisor.site.restart import restart_node, revert_failed_trial

    recent_log.save()
    if code == EXIT_INTERNAL_ERROR:
        return  # Roles may still run, and end only with this process.
    if code:
        revert_failed_trial(recent_log.last_fatal)
    if wants_restart:
        restart_node()


def _fork_roles(roles: Collection[RoleSpec], preforked: Mapping[str, ForkedRole]) -> dict[RoleSpec, ForkedRole]:
    """Return a process for each role. A preforked one is not used if it would miss libraries that the roles share."""
    shared = list_shared_modules(roles)
    usable = {} if shared else {role.name: preforked[role.name] for role in roles if role.name in preforked}
    _release_unused_roles(preforked, used=usable.values())
    preload(shared)
    return {role: usable.get(role.name) or fork(role) for role in roles}


def _release_unused_roles(preforked: Mapping[str, ForkedRole], *, used: Collection[ForkedRole]) -> None:
    """Stop the preforked roles that are not needed."""
    for forked in preforked.values():
        if forked not in used:
            os.kill(forked.pid, signal.SIGKILL)
            os.waitpid(forked.pid, 0)
            os.close(forked.control)
            os.close(forked.output)


def _make_identity(options: Options) -> Identity:
    from natsfleet.shared.process.node_identity import make_identity  # lazy: the crypto library takes 4 ms

    return make_identity(server_name=options.server_name)


def _log_start(log: LogWriter, options: Options, *, identity: Identity) -> None:
    from natsfleet.supervisor.log.banner import startup_lines

    for level, text in startup_lines(options, identity=identity, commit=read_git_commit()):
        log.write(level, text)


def _log_traceback(log: LogWriter) -> None:
    import traceback

    for line in traceback.format_exc().splitlines():
        log.write("FTL", line)


def _open_run_dir(options: Options, log: LogWriter) -> RunDir | None:
    from natsfleet.shared.process import readiness

    temp_dir = os.environ.get("TMPDIR", DEFAULT_TEMP_DIR)
    if os.path.isdir(temp_dir) and not os.access(temp_dir, os.W_OK):
        temp_dir = readiness.SHARED_MEMORY_DIR
    try:
        if not options.fleet.data_dir:
            readiness.remove_stale_run_dirs(temp_dir)
            return readiness.RunDir(*readiness.create_temp_run_dir(temp_dir, pid=os.getpid()))
        run_dir = readiness.RunDir(os.path.join(options.fleet.data_dir, "run"))
    except OSError as error:
        log.write("WRN", f"Cannot create the directory for readiness records: {error}")
        return None
    try:
        readiness.remove_stale_run_dirs(temp_dir)
        run_dir.link_from(temp_dir, pid=os.getpid())
    except OSError as error:
        log.write("WRN", f"`natsfleet status --all` will not find this node: {error}")
    return run_dir
