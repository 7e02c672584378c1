"""Prepares a container for the server, and replaces this process with it. The arguments are nats-server's flags."""

from __future__ import annotations

import os
import pwd
import sys
import time
from functools import partial
from typing import Final

from msgspec.structs import replace

from services.cli.container.default_config import choose_config, differs_from_original
from services.cli.container.take_over import become, take_over
from services.cli.flags import CheckConfig, Run, parse_command_line
from services.cli.server import find_drop_ins, read_file
from services.jetstream_node.storage.directory import DIRECTORY, check_foreign_streams, temporary_store_dir
from services.shared.config.errors import ConfigError
from services.shared.config.flags.overrides import FlagOverrides
from services.shared.config.load import load_options
from services.shared.config.options.node import Options
from services.shared.config.summary import authenticates_clients
from services.shared.telemetry.log import sanitize_line
from services.shared.telemetry.release import SERVER_PROGRAM

RUN_AS_VARIABLE: Final = "NATSFLEET_RUN_AS"
"""Names the user that a container which starts as root continues as."""
TOKEN_VARIABLE: Final = "NATS_TOKEN"


class _StartError(Exception):
    """The server must not start."""


def start_container(arguments: list[str]) -> int:
    """Return an exit code only if the server cannot be started."""
    command = parse_command_line(arguments)
    if isinstance(command, Run | CheckConfig):
        flags = command.flags
        named = flags.config_file and os.path.abspath(flags.config_file)
        chosen = choose_config(named, has_token=TOKEN_VARIABLE in os.environ, is_replaced=differs_from_original)
        if chosen != named:
            arguments, flags = [*arguments, "--config", chosen], replace(flags, config_file=chosen)
        try:
            _prepare(_load(flags) if isinstance(command, Run) else None)
        except _StartError as error:
            _log("FTL", str(error))
            return 1
    os.execvp(SERVER_PROGRAM, [SERVER_PROGRAM, *arguments])


def _load(flags: FlagOverrides) -> Options | None:
    try:
        drop_ins = partial(find_drop_ins, os.environ)
        return load_options(flags=flags, environ=os.environ, read_file=read_file, drop_ins=drop_ins).options
    except ConfigError:
        return None  # the server reports it


def _prepare(options: Options | None) -> None:
    store = ""
    if options is not None and options.jetstream is not None:
        parent = options.store_dir or temporary_store_dir(os.environ.get("TMPDIR", "/tmp"))
        try:
            # Even the default directory holds nats-server's streams only if a volume is mounted there.
            check_foreign_streams(store := os.path.join(parent, DIRECTORY), is_configured=True, report=lambda _: None)
        except ValueError as error:
            raise _StartError(f"Can't start JetStream: {error}") from None
    if options is not None and not authenticates_clients(options):
        unused = f", although {TOKEN_VARIABLE} is set" if os.environ.get(TOKEN_VARIABLE) else ""
        _log("WRN", f"The server has no authentication{unused}: anyone who reaches its client port can connect")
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
