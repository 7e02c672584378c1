"""Refuses a configuration with which other machines could reach a test's server, or which the package cannot honour."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from natsfleet.cli.flags import Run, parse_command_line
from natsfleet.cli.server import read_file
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.load import DEFAULTS, load_options
from natsfleet.shared.role_link.console import is_loopback
from natsfleet.supervisor.node.plan import PlanError, plan_node
from natsfleet.testing.errors import ServerError
from natsfleet.testing.ports import HOST


def check_configuration(flags: Sequence[str], environment: Mapping[str, str]) -> None:
    """Raise ServerError if `natsfleet server FLAGS` has a configuration that is invalid, or unfit for a test."""
    command = parse_command_line(flags)
    assert isinstance(command, Run)
    try:
        options = load_options(flags=command.flags, environ=environment, read_file=read_file).options
        listeners = plan_node(options).listeners
        without_switch = replace(command.flags, jetstream=None)
        configured = load_options(flags=without_switch, environ=environment, read_file=read_file).options
    except (ConfigError, PlanError) as error:
        raise ServerError(f"the configuration is invalid: {error}") from None
    for listener in listeners:
        if not is_loopback(listener.host):
            raise ServerError(
                f"the {listener.name} listener would accept connections on {listener.host or 'all addresses'}, but a "
                f'server for tests listens only on loopback; give it the address "{HOST}:-1"'
            )
    if options.fleet.role_link != DEFAULTS.fleet.role_link:
        raise ServerError("a server for tests runs all roles itself; remove `role_link` from its configuration")
    if options.log.log_file or options.log.syslog or options.log.remote_syslog:
        raise ServerError(
            "a server for tests keeps its log for logs() and for the report of a failure; "
            "remove `log_file`, `syslog` and `remote_syslog` from its configuration"
        )
    if command.flags.jetstream and configured.jetstream_disabled:
        raise ServerError("the configuration turns JetStream off; pass jetstream=False to run_server or run_cluster")
    if not command.flags.jetstream and configured.jetstream is not None:
        raise ServerError("the configuration turns JetStream on, which contradicts jetstream=False")
