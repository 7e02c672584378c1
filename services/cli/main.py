"""The `natsfleet` command. Every subcommand loads only what it needs, and nothing before it can be interrupted quietly.

`natsfleet server` takes nats-server's flags and behaves like it, so that a script named `nats-server` which runs it can
stand in for the real one; a copy or link of this command named `nats-server` does so without the word `server`.
"""

from __future__ import annotations

import os
import sys

ROLES = ("router", "jetstream_node", "resolver", "monitor")
TOOLS = {
    "admin": "services.tools.admin",
    "health": "services.tools.probe",
    "init": "services.tools.init.app",
    "migrate": "services.tools.migrate.app",
    "rolling-upgrade": "services.tools.upgrade.app",
}

USAGE = """\
Usage: natsfleet COMMAND [FLAGS]

  up [FLAGS]        run a node with JetStream: clients on 4222, monitoring on 8222, data in ./data
  server [FLAGS]    run a node exactly as nats-server would with these flags
  router [FLAGS]    run only the router of a node, as in a container of its own
  jetstream_node [FLAGS]
                    run only the JetStream role of a node
  resolver [FLAGS]  run only the account resolver of a node
  monitor [FLAGS]   run only the monitor of a node
  status [DIR ...]  say which roles serve, by the readiness records in DIR (default ./data); exit code 0 if all do
  store inspect|verify|export DIR
                    read the JetStream store of a stopped node; `natsfleet store --help` has the details
  health [URL]      ask /healthz; exit code 0 if it is ok
  init DIR          generate the secrets of a cluster
  admin check|drain|balance|finalize NODE
                    move Raft leaders, or finalize an upgrade
  rolling-upgrade compose|systemd|processes
                    replace the nodes of a cluster one at a time
  migrate --from URL --to URL
                    move an account's streams and consumers from a running nats-server
  version [--json]  print the versions

FLAGS are nats-server's; `natsfleet server --help` lists them.
Separately started roles find each other when they are given the same configuration.
"""


def main(arguments: list[str] | None = None) -> int:
    """Runs the command line and returns the exit code of the process."""
    import signal

    # Until a node takes signals over, an interrupt just ends the process; a traceback would say nothing.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION, SERVER_PROGRAM

    program = os.path.basename(sys.argv[0])
    words = list(sys.argv[1:] if arguments is None else arguments)
    if program == SERVER_PROGRAM:
        words.insert(0, "server")
    command, flags = (words[0], words[1:]) if words else ("", [])
    match command:
        case "server":
            return _run(flags, program=SERVER_PROGRAM, role="")
        case "up":
            return _run(flags, program=PRODUCT, role="", with_defaults=True)
        case role if role in ROLES:
            return _run(flags, program=PRODUCT, role=role)
        case "status":
            from services.cli.status import print_status

            return print_status(flags, temporary=os.environ.get("TMPDIR", "/tmp"))
        case "store":
            from importlib import import_module

            # Loaded by name, as roles are: it needs the engine, and this process forks nothing afterwards.
            return int(import_module("services.jetstream_node.store_command.app").run_store(flags))
        case tool if tool in TOOLS:
            from importlib import import_module

            return int(import_module(TOOLS[tool]).main(flags))
        case "version" if flags == ["--json"]:
            _print_versions()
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

    from services.shared.telemetry.release import PRODUCT_VERSION, STORE_FORMAT_MAX
    from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL

    print(
        json.dumps(
            {"version": PRODUCT_VERSION, "cluster_protocol": CLUSTER_PROTOCOL, "store_format_max": STORE_FORMAT_MAX}
        )
    )


def _run(flags: list[str], *, program: str, role: str, with_defaults: bool = False) -> int:
    import signal

    # Until the supervisor takes signals over, being told to stop just ends a process that serves nobody yet.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _leave)

    from services.cli.ahead import expects_node, fork_ahead
    from services.shared.runtime import garbage
    from services.shared.runtime.resource_limits import raise_descriptor_limit

    garbage.hold_off()
    raise_descriptor_limit()
    # Before anything else is imported: every millisecond here is one later for the first client.
    ahead = fork_ahead(role or "router") if expects_node(flags) else {}

    from services.cli.server import Start, run_server

    start = Start(program=program, argv=sys.argv, environ=os.environ, only=role, ahead=ahead)
    if with_defaults:
        from services.supervisor.plan import options_for_up

        start = start.adjusting(options_for_up)
    elif role:
        from services.supervisor.plan import options_for_role

        start = start.adjusting(lambda options: options_for_role(options, role=role))
    return run_server(flags, start)


def _leave(_number: int, _frame: object) -> None:
    os._exit(0)


if __name__ == "__main__":
    sys.exit(main())
