"""The `natsfleet` command. Subcommands import their modules lazily, after SIGINT is set to exit without a traceback.

`natsfleet server` accepts nats-server's flags and is a drop-in replacement for it. If the executable is copied or
linked as `nats-server`, the `server` subcommand is implied.
"""

from __future__ import annotations

import os
import sys

ROLES = ("router", "jetstream_node", "resolver", "monitor", "http_api")
HTTP_API_VARIABLE = "NATSFLEET_HTTP_API"
TOOLS = {
    "admin": "natsfleet.tools.admin",
    "backup": "natsfleet.tools.backup.app",
    "edge": "natsfleet.tools.edge.app",
    "health": "natsfleet.tools.probe",
    "init": "natsfleet.tools.init.app",
    "migrate": "natsfleet.tools.migrate.app",
    "redrive": "natsfleet.tools.redrive",
    "restore": "natsfleet.tools.backup.restore_app",
    "rolling-upgrade": "natsfleet.tools.upgrade.app",
    "secret": "natsfleet.tools.init.secret_command",
    "token": "natsfleet.router.token_command",
}

USAGE = """\
Usage: natsfleet COMMAND [FLAGS]

  up [FLAGS]        run a node with JetStream on 127.0.0.1: clients on 4222, monitoring on 8222, HTTP API on 8280
  server [FLAGS]    run a node exactly as nats-server would with these flags
  router [FLAGS]    run only the router of a node, e.g. in its own container
  jetstream_node [FLAGS]
                    run only the JetStream role of a node
  resolver [FLAGS]  run only the account resolver of a node
  monitor [FLAGS]   run only the monitor of a node
  http_api [FLAGS]  run only the HTTP API of a node
  status [DIR ...]  show which roles of the nodes on this machine are ready; exit code 0 if all are
  store inspect|verify|export [DIR]
                    read the JetStream store of a stopped node; see `natsfleet store --help`
  health [URL]      query /healthz; exit code 0 if the node is healthy
  init DIR          generate secrets for a new cluster
  secret STEP NAME DIR
                    take one step in the replacement of such a secret
  token -c CONFIG [FILE]
                    tell which rule a token of an identity provider matches, or why it is refused
  admin check|drain|balance|spread|remove|finalize [NODE]
                    move Raft leaders or clients, remove a node, or finalize an upgrade
  admin changes|reload
                    compare the local node's configuration with its files, or reload it
  edge add|list|revoke|group
                    manage the edge sites of a hub
  edge status|logs|rollout|trust
                    watch those sites, and change their settings from the hub
  edge join TOKEN   enrol this machine as an edge site, and run it
  rolling-upgrade compose|systemd|processes
                    change the build, the settings or a secret of a cluster, one node at a time
  migrate --from URL --to URL
                    move streams and consumers from a running nats-server, or back
  backup [list|verify|prune] LOCATION
                    back up streams incrementally to a directory or an S3 bucket
  restore LOCATION  restore a run of such a backup, in whole or in part
  redrive STREAM    send the dead letters in STREAM back to their origins
  container [FLAGS] prepare the image's container, then run `server`
  version [--json]  print version information

Every command has --help. FLAGS are the same as for nats-server; see `natsfleet server --help`.
Roles that are started separately connect to each other if they use the same configuration.
"""


def main(arguments: list[str] | None = None) -> int:
    """Run the command and return the exit code."""
    import signal

    # Until the node installs its signal handlers, let SIGINT end the process without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION, SERVER_PROGRAM

    program = os.path.basename(sys.argv[0])
    args = list(sys.argv[1:] if arguments is None else arguments)
    if program == SERVER_PROGRAM:
        args.insert(0, "server")
    command, flags = (args[0], args[1:]) if args else ("", [])
    match command:
        case "server":
            return _run(flags, program=SERVER_PROGRAM, role="")
        case "up":
            return _run(flags, program=PRODUCT, role="", with_defaults=True)
        case role if role in ROLES:
            return _run(flags, program=PRODUCT, role=role)
        case "container":
            from natsfleet.cli.container import start_container

            return start_container(flags)
        case "status":
            from natsfleet.cli.status import print_status

            return print_status(flags, environ=os.environ)
        case "store":
            from importlib import import_module

            # Imported by name, like a role. It loads the engine, which is safe because this process never forks
            # afterwards.
            return int(import_module("natsfleet.jetstream_node.store_command.app").run_store(flags))
        case tool if tool in TOOLS:
            from importlib import import_module

            from natsfleet.cli.redaction import hide_arguments, redact_tool_arguments

            hide_arguments(redact_tool_arguments)
            return int(import_module(TOOLS[tool]).main(flags))
        case "version" if flags == ["--json"]:
            _print_versions()
            return 0
        case "version" if flags in (["--help"], ["-h"]):
            from natsfleet.shared.process.command_line import add_json_option, command_parser

            parser = command_parser("natsfleet version", "Prints the version.", example="natsfleet version --json")
            add_json_option(parser)
            parser.print_help()
            return 0
        case "version" | "--version" | "-v":
            print(f"{PRODUCT} {PRODUCT_VERSION}, compatible with {SERVER_PROGRAM} {COMPATIBLE_RELEASE}")
            return 0
        case "help" | "--help" | "-h":
            print(USAGE, end="")
            return 0
        case _:
            print(f"{PRODUCT}: {f'unknown command {command!r}' if command else 'no command given'}", file=sys.stderr)
            print(USAGE, end="", file=sys.stderr)
            return 1


def _print_versions() -> None:
    import json

    from natsfleet.shared.telemetry.release import PRODUCT_VERSION, STORE_FORMAT_MAX
    from natsfleet.shared.wire.internal_subjects import CLUSTER_PROTOCOL

    versions = {"version": PRODUCT_VERSION, "cluster_protocol": CLUSTER_PROTOCOL, "store_format_max": STORE_FORMAT_MAX}
    print(json.dumps(versions | {"has_config_summary": True}))


def _run(flags: list[str], *, program: str, role: str, with_defaults: bool = False) -> int:
    import signal

    # No clients are connected before the supervisor installs its signal handlers, so just exit.
    for signum in (signal.SIGINT, signal.SIGTERM):
        signal.signal(signum, _exit_immediately)

    from natsfleet.cli.prefork import prefork_roles, will_start_node
    from natsfleet.shared.linux.process import raise_descriptor_limit
    from natsfleet.shared.process import garbage

    garbage.pause()
    raise_descriptor_limit()
    # Fork before any further imports: time spent here delays the first client connection.
    preforked = prefork_roles(role or "router") if will_start_node(flags) else {}

    from msgspec.structs import replace

    from natsfleet.cli.default_token import TOKEN_VARIABLE, USE_TOKEN_VARIABLE, require_token
    from natsfleet.cli.server import Invocation, run_server

    invocation = Invocation(program=program, argv=sys.argv, environ=os.environ, only_role=role, preforked=preforked)
    if with_defaults:
        from natsfleet.cli.usage import UP_SYNOPSIS
        from natsfleet.supervisor.node.plan import UP_DEFAULTS, options_for_up

        invocation = replace(invocation, defaults=UP_DEFAULTS, adjust=options_for_up, synopsis=UP_SYNOPSIS)
    elif role:
        from natsfleet.supervisor.node.plan import options_for_role

        invocation = replace(invocation, adjust=lambda options: options_for_role(options, role=role))
    if address := os.environ.get(HTTP_API_VARIABLE):
        from natsfleet.cli.default_http_api import offer_http_api

        adjust_rest = invocation.adjust
        invocation = replace(invocation, adjust=lambda options: adjust_rest(offer_http_api(options, address)))
    token = os.environ.get(TOKEN_VARIABLE, "")
    if token and (with_defaults or os.environ.get(USE_TOKEN_VARIABLE) == "1"):
        adjust = invocation.adjust
        invocation = replace(invocation, adjust=lambda options: require_token(adjust(options), token))
    return run_server(flags, invocation)


def _exit_immediately(_signum: int, _frame: object) -> None:
    os._exit(0)


if __name__ == "__main__":
    sys.exit(main())
