"""`natsfleet server`, `up` and the per-role commands: parse the flags, then run a node or print a result and exit.

The engine is never imported here, and the supervisor only when a node is started, because scripts expect `-v` and
`--signal` to return immediately.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NoReturn, assert_never

from msgspec import Struct, field, to_builtins
from msgspec.structs import replace

from natsfleet.cli.flags import (
    CheckConfig,
    CheckReload,
    PrintAndExit,
    Run,
    SendSignal,
    build_error_exit,
    parse_command_line,
)
from natsfleet.cli.usage import SERVER_SYNOPSIS
from natsfleet.shared.config.errors import ConfigError, explain_missing_variable
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import DEFAULTS, ConfigFiles, LoadedConfig, load_options, reload_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.spawn import ForkedRole
from natsfleet.shared.telemetry.release import SERVER_PROGRAM
from natsfleet.supervisor.reload.result import ReloadError, ReloadFunction, ReloadResult, RestartNeededError

if TYPE_CHECKING:
    from natsfleet.shared.config.jwt.pushed_accounts import StoredJwts
    from natsfleet.supervisor.node.roles import RoleSpec


class Invocation(Struct, frozen=True, kw_only=True):
    """How `natsfleet` was invoked.

    `program` is the executable name used in file names; `argv` is the full argument list.

    `defaults` are the options that neither a flag nor the file sets. `adjust` modifies the loaded options at startup
    and on every reload. `only_role` restricts the node to one role.
    `preforked` holds roles that are already forked and waiting for their plans. `synopsis` starts the help.
    """

    program: str
    argv: Sequence[str]
    environ: Mapping[str, str]
    defaults: Options = DEFAULTS
    adjust: Callable[[Options], Options] = lambda options: options
    synopsis: str = SERVER_SYNOPSIS
    only_role: str = ""
    preforked: Mapping[str, ForkedRole] = field(default_factory=dict)

    def select_roles(self) -> tuple[RoleSpec, ...]:
        """Return the roles that this command may start."""
        from natsfleet.supervisor.node.roles import ROLES

        return tuple(role for role in ROLES if not self.only_role or role.name == self.only_role)

    def check_options(self, options: Options) -> None:
        """Raise ValidationError if this command would not start with the loaded options."""
        from natsfleet.cli.check import check_startup_in_child

        check_startup_in_child(self.adjust(options), roles=self.select_roles())


def run_server(arguments: Sequence[str], invocation: Invocation) -> int:
    """Execute a nats-server command line and return the exit code."""
    command = parse_command_line(arguments)
    match command:
        case PrintAndExit():
            return _print_output(replace(command, stdout=command.stdout.replace(SERVER_SYNOPSIS, invocation.synopsis)))
        case SendSignal():
            return _run_signal_command(command.request)
        case CheckConfig():
            return _print_output(check_config(command.flags, invocation, with_summary=command.with_summary))
        case CheckReload():
            return _print_output(check_reload(command.flags, command.candidate, invocation))
        case Run():
            return _run(command.flags, invocation)
        case _:
            assert_never(command)


def read_file(path: str) -> bytes:
    """Return the contents of a file. Raises OSError."""
    with open(path, "rb") as file:
        return file.read()


def find_drop_ins(environ: Mapping[str, str], server_name: str) -> list[str]:
    """Return the paths of a server's drop-in files. Raises FileError."""
    from natsfleet.shared.config.drop_ins import DIRECTORY_VARIABLE, list_drop_ins

    directory = environ.get(DIRECTORY_VARIABLE, "")
    return (
        list_drop_ins(os.path.normpath(directory), server_name=server_name, list_directory=os.listdir)
        if directory
        else []
    )


def _add_modes(files: ConfigFiles) -> ConfigFiles:
    modes = {}
    for path in files.contents:
        with suppress(OSError):  # the file was removed just now
            modes[path] = os.stat(path).st_mode & 0o777
    return replace(files, modes=modes)


def read_stored_accounts(directory: str, *, previous: Options | None = None, is_relayed: bool = False) -> StoredJwts:
    """Return the account JWTs in the resolver's directory, if any, and those active in `previous`. Raises OSError.

    Set `is_relayed` if a separately started resolver sends the JWTs; its directory may not be visible to this process.
    """
    from natsfleet.shared.config.jwt.pushed_accounts import StoredJwts  # Lazy import: rarely needed.
    from natsfleet.shared.files.jwt_store import read_deleted_jwts, read_jwt_files

    accounts = () if previous is None else previous.accounts
    active_jwts = {account.name: account.claims.jwt for account in accounts if account.claims is not None}
    tokens = read_jwt_files(directory) if directory else {}
    deleted = read_deleted_jwts(directory) if directory else {}
    return StoredJwts(tokens=active_jwts | tokens if is_relayed else tokens, deleted=deleted, active=active_jwts)


def _print_output(output: PrintAndExit) -> int:
    print(output.stderr, end="", file=sys.stderr)
    print(output.stdout, end="")
    return output.code


def _run_signal_command(request: str) -> int:
    from natsfleet.cli.signal_command import SignalCommandError, send_signal

    try:
        send_signal(request)
    except SignalCommandError as error:
        return _print_output(build_error_exit(str(error)))
    return 0


def check_config(flags: FlagOverrides, invocation: Invocation, *, with_summary: bool = False) -> PrintAndExit:
    """Return the output and exit code of `-t`. It accepts what would start, so warnings are only printed."""
    from natsfleet.cli.check import check_startup
    from natsfleet.supervisor.log.banner import list_trust_warnings

    try:
        loaded = _load(flags, invocation)
        check_startup(invocation.adjust(loaded.options), roles=invocation.select_roles())
        _check_operator_expiry(loaded.options)
    except ConfigError as error:
        return build_error_exit(str(error))
    verdict = f"{SERVER_PROGRAM}: configuration file {flags.config_file} is valid ({loaded.options.config_digest})"
    lines = (*loaded.warnings, *loaded.options.file_warnings, *list_trust_warnings(loaded.options), verdict)
    stdout = _format_summary(invocation.adjust(loaded.options)) if with_summary else ""
    return PrintAndExit(stdout=stdout, stderr="".join(f"{line}\n" for line in lines))


def _format_summary(options: Options) -> str:
    import json

    from natsfleet.shared.config.summary import summarize

    return json.dumps(to_builtins(summarize(options))) + "\n"


def check_reload(flags: FlagOverrides, candidate: str, invocation: Invocation) -> PrintAndExit:
    """Return the output of `--test_reload`. The exit code is 1 for an invalid file, and 3 if a restart is needed."""
    checked = replace(flags, config_file=candidate)
    if (output := check_config(checked, invocation)).code:
        return output
    try:
        current = _load(flags, invocation)
    except ConfigError as error:
        return build_error_exit(str(error))
    try:
        make_config_reloader(checked, invocation, fallbacks=current.fallbacks)(invocation.adjust(current.options))
    except ReloadError as error:
        return replace(build_error_exit(f"configuration file {candidate} needs a restart: {error}"), code=3)
    verdict = f"{SERVER_PROGRAM}: a reload can apply configuration file {candidate}\n"
    return PrintAndExit(stderr=output.stderr + verdict)


def _load(flags: FlagOverrides, invocation: Invocation) -> LoadedConfig:
    return load_options(
        flags=flags,
        environ=invocation.environ,
        read_file=read_file,
        read_stored_jwts=read_stored_accounts,
        check=invocation.check_options,
        drop_ins=partial(find_drop_ins, invocation.environ),
        defaults=invocation.defaults,
    )


def _run(flags: FlagOverrides, invocation: Invocation) -> int:
    try:
        loaded = _load(flags, invocation)
        options = invocation.adjust(loaded.options)
        _validate_start(options)
    except ConfigError as error:
        from natsfleet.supervisor.site.restart import revert_failed_trial

        revert_failed_trial(str(error))
        return _print_output(build_error_exit(str(error)))
    for warning in loaded.warnings:
        print(warning, file=sys.stderr)
    reload_config = make_config_reloader(flags, invocation, fallbacks=loaded.fallbacks)
    _run_node(options, _add_modes(loaded.files), reload_config, invocation)


def _validate_start(options: Options) -> None:
    """Raise ValidationError for invalid options.

    Errors that nats-server only detects during startup are logged later instead.
    """
    from natsfleet.shared.config.validation import validate_options
    from natsfleet.supervisor.node.plan import PlanError, plan_node

    try:
        plan_node(options)
    except PlanError:
        return
    validate_options(options)
    _check_operator_expiry(options)


def _check_operator_expiry(options: Options) -> None:
    """A rolling upgrade thus stops before it replaces a node with one that admits nobody."""
    if options.operators.jwts:
        from natsfleet.shared.config.jwt.trusted_accounts import check_any_operator_is_valid

        check_any_operator_is_valid(options.operators.jwts, now_s=time.time())


def make_config_reloader(
    flags: FlagOverrides, invocation: Invocation, *, fallbacks: frozenset[str] = frozenset()
) -> ReloadFunction:
    """Return the function that reloads the configuration of a node started with these flags and fallbacks."""
    fallbacks_by_digest: dict[str, frozenset[str]] = {}

    def reload_config(previous: Options) -> ReloadResult:
        nonlocal fallbacks, fallbacks_by_digest
        from natsfleet.shared.config.reload.diff import ReloadRejected, diff_options
        from natsfleet.shared.config.validation import validate_options
        from natsfleet.supervisor.log.banner import list_trust_warnings

        # The last result counts only if the supervisor has applied it.
        fallbacks = fallbacks_by_digest.get(previous.config_digest, fallbacks)
        drop_ins: list[str] = []

        def list_drop_ins(server_name: str) -> list[str]:
            drop_ins.extend(find_drop_ins(invocation.environ, server_name))
            return drop_ins

        try:
            loaded = reload_options(
                flags=flags,
                environ=invocation.environ,
                read_file=read_file,
                read_stored_jwts=partial(
                    read_stored_accounts, previous=previous, is_relayed=invocation.only_role not in ("", "resolver")
                ),
                check=invocation.check_options,
                allowed_fallbacks=fallbacks,
                drop_ins=list_drop_ins,
                defaults=invocation.defaults,
            )
            options = invocation.adjust(loaded.options)
            validate_options(options)
        except ConfigError as error:
            raise ReloadError(explain_missing_variable(str(error)), ConfigFiles(drop_ins=tuple(drop_ins))) from error
        outcome = diff_options(old=previous, new=options)
        if isinstance(outcome, ReloadRejected):
            raise RestartNeededError(outcome.reason, loaded.files, options)
        fallbacks_by_digest = {outcome.options.config_digest: loaded.fallbacks}
        already_logged = set(previous.ignored_options)
        ignored = [text for text in options.ignored_options if text not in already_logged]
        warnings = (*loaded.warnings, *options.file_warnings, *ignored, *list_trust_warnings(options))
        return ReloadResult(
            options=outcome.options, lines=outcome.lines, warnings=warnings, files=_add_modes(loaded.files)
        )

    return reload_config


def _run_node(options: Options, files: ConfigFiles, reload_config: ReloadFunction, invocation: Invocation) -> NoReturn:
    from natsfleet.cli.redaction import hide_arguments, redact_arguments
    from natsfleet.shared.process.spawn import exit_immediately
    from natsfleet.supervisor.app import LaunchConfig, run_node

    hide_arguments(redact_arguments)
    launch = LaunchConfig(
        options=options,
        files=files,
        reload_config=reload_config,
        check_options=invocation.check_options,
        program=invocation.program,
        argv=tuple(redact_arguments(invocation.argv)),
        roles=invocation.select_roles(),
        preforked=invocation.preforked,
        is_separate=bool(invocation.only_role),
    )
    exit_immediately(run_node(launch))  # skip interpreter cleanup, which is not needed and takes 4 ms
