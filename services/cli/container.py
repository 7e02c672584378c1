"""Prepares a container for the server, and replaces this process with it. The arguments are nats-server's flags."""

from __future__ import annotations

import glob
import os
import pwd
import stat
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from natsfleet.cli.default_token import TOKEN_VARIABLE, USE_TOKEN_VARIABLE, find_open_server_port
from natsfleet.cli.flags import CheckConfig, Run, parse_command_line
from natsfleet.cli.server import find_drop_ins, read_file
from natsfleet.jetstream_node.storage.directory import (
    DIRECTORY,
    check_foreign_streams,
    choose_store_dir,
    temporary_store_dir,
)
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.summary import authenticates_clients
from natsfleet.shared.telemetry.log import sanitize_line
from natsfleet.shared.telemetry.release import SERVER_PROGRAM

_ORIGINALS: Final = "/usr/share/natsfleet"
_SERVICE_CONFIG: Final = "/etc/natsfleet/service.conf"
_DEFAULT_CONFIGS: Final = ("/etc/nats/nats-server.conf", "/nats-server.conf")
"""The paths in the official image's `alpine` and `scratch` variants."""
RUN_AS_VARIABLE: Final = "NATSFLEET_RUN_AS"
"""Names the user that a container which starts as root continues as."""


def take_over(options: Options, store: str, user: pwd.struct_passwd, *, warn: Callable[[str], None]) -> None:
    """Change the owner of the `store`, of the server's other files, and of directories that hide them from the user."""
    trees = [store, *glob.glob(f"{glob.escape(store)}-*")] if store else []
    trees += [os.path.join(options.fleet.data_dir, "run")] if options.fleet.data_dir else []
    trees += [options.operators.directory.path] if options.operators.directory is not None else []
    log_file = options.log.log_file
    rotated = os.path.dirname(log_file) if options.log.log_size_limit_bytes else ""
    steps = [partial(_take_tree, path) for path in trees]
    steps += [partial(_take_file, path) for path in (log_file, options.pid_file) if path]
    steps += [partial(_take, path) for path in (rotated, options.ports_file_dir) if path]
    for step in steps:
        try:
            step(user)
        except OSError as error:  # the server says whether it can do without
            warn(f"Cannot give {error.filename} to user {user.pw_uid}: {error.strerror}")


def become(user: pwd.struct_passwd) -> None:
    """Drop root for good. Raise PermissionError if the container lacks the capabilities for that."""
    os.setgroups([group for group in os.getgroups() if group != 0])
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)
    os.environ["HOME"] = user.pw_dir


def _take_tree(path: str, user: pwd.struct_passwd) -> None:
    os.makedirs(parent := os.path.dirname(os.path.abspath(path)), exist_ok=True)
    os.makedirs(path, mode=0o700, exist_ok=True)
    _make_reachable(parent, user)
    _take(path, user)
    # The server's user may have made a symbolic link here, so none is followed.
    for directory, directories, files in () if os.path.islink(path) else os.walk(path):
        for name in (*directories, *files):
            _take(os.path.join(directory, name), user)


def _take_file(path: str, user: pwd.struct_passwd) -> None:
    if not os.path.lexists(path):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o640))
    if stat.S_ISREG(os.lstat(path).st_mode):
        _make_reachable(os.path.dirname(os.path.abspath(path)), user)
        _take(path, user)


def _make_reachable(directory: str, user: pwd.struct_passwd) -> None:
    while directory != "/":
        if not os.stat(directory).st_mode & stat.S_IXOTH:
            _take(directory, user)
        directory = os.path.dirname(directory)


def _take(path: str, user: pwd.struct_passwd) -> None:
    if os.lstat(path).st_uid != user.pw_uid:
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)


def choose_config(path: str, *, has_token: bool, is_replaced: Callable[[str], bool]) -> str:
    """Prefer a file that the user has mounted over any default, and then the one that uses NATS_TOKEN."""
    if path not in _DEFAULT_CONFIGS:
        return path
    replaced = filter(is_replaced, (path, *_DEFAULT_CONFIGS, _SERVICE_CONFIG))
    return next(replaced, _SERVICE_CONFIG if has_token else path)


def differs_from_original(path: str) -> bool:
    """Return whether a default configuration is not the image's. Starting with an unreadable one reports its error."""
    original = os.path.join(_ORIGINALS, "service.conf" if path == _SERVICE_CONFIG else "container.conf")
    try:
        with open(path, "rb") as file, open(original, "rb") as original_file:
            return file.read() != original_file.read()
    except FileNotFoundError:
        return False  # a mounted directory hides it
    except OSError:
        return True


class _StartError(Exception):
    """The server must not start."""


def start_container(arguments: list[str]) -> int:
    """Return an exit code only if the server cannot be started."""
    command = parse_command_line(arguments)
    if isinstance(command, Run | CheckConfig):
        flags = command.flags
        named = flags.config_file and os.path.abspath(flags.config_file)
        chosen = choose_config(named, has_token=bool(os.environ.get(TOKEN_VARIABLE)), is_replaced=differs_from_original)
        if chosen != named:
            arguments, flags = [*arguments, "--config", chosen], replace(flags, config_file=chosen)
        try:
            options = _load(flags) if isinstance(command, Run) else None
            if options is not None and chosen in _DEFAULT_CONFIGS and not differs_from_original(chosen):
                _check_default_route_port(options)
            _prepare(options)
        except _StartError as error:
            _log("FTL", str(error))
            return 1
    os.environ[USE_TOKEN_VARIABLE] = "1"
    os.execvp(SERVER_PROGRAM, [SERVER_PROGRAM, *arguments])


def _load(flags: FlagOverrides) -> Options | None:
    try:
        drop_ins = partial(find_drop_ins, os.environ)
        return load_options(flags=flags, environ=os.environ, read_file=read_file, drop_ins=drop_ins).options
    except ConfigError:
        return None  # the server reports it


def _check_default_route_port(options: Options) -> None:
    """Refuse logins for clients beside the image's own route port, whose public login would get around them."""
    if authenticates_clients(options) and find_open_server_port(options) == "route":
        raise _StartError(
            "Clients need a login, but any server could read all messages through the route port of the image's "
            "default configuration; leave out that file, or add --cluster nats://USER:PASSWORD@0.0.0.0:6222"
        )


def _warn_of_access(options: Options, *, token: str) -> None:
    """Warn of an open server, and of a token that has no effect."""
    if authenticates_clients(options):
        configured = options.fleet.client_token or options.authorization.token
        if token and not (configured and configured in token):  # the variable may have quotes around it
            _log("WRN", f"{TOKEN_VARIABLE} admits no client, because the server has been given other logins")
    elif not token:
        _log("WRN", "The server has no authentication: anyone who reaches its client port can connect")


def _prepare(options: Options | None) -> None:
    store = ""
    if options is not None and options.jetstream is not None:
        temp_dir = os.environ.get("TMPDIR", "/tmp")
        chosen = choose_store_dir(store_dir=options.store_dir, data_dir=options.fleet.data_dir, temp_dir=temp_dir)
        parent = chosen or temporary_store_dir(temp_dir)
        try:
            # Even the default directory holds nats-server's streams only if a volume is mounted there.
            check_foreign_streams(store := os.path.join(parent, DIRECTORY), is_configured=True, report=lambda _: None)
        except ValueError as error:
            raise _StartError(f"Can't start JetStream: {error}") from None
    if options is not None:
        _warn_of_access(options, token=os.environ.get(TOKEN_VARIABLE, ""))
    if os.geteuid() == 0 and (name := os.environ.get(RUN_AS_VARIABLE)):
        try:
            user = pwd.getpwnam(name)
            if options is not None:
                take_over(options, store, user, warn=lambda text: _log("WRN", text))
            become(user)
        except KeyError:
            raise _StartError(f"{RUN_AS_VARIABLE} is {name!r}, but there is no such user") from None
        except PermissionError:
            raise _StartError(
                f"Cannot change to user {name}; add the capabilities CHOWN, DAC_OVERRIDE, SETGID and SETUID, "
                "or use the image's default target"
            ) from None


def _log(level: str, text: str) -> None:
    print(
        f"[{os.getpid()}] {time.strftime('%Y/%m/%d %H:%M:%S')} [{level}] {sanitize_line(text)}",
        file=sys.stderr,
        flush=True,
    )
