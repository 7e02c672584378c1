"""The command line of `natsfleet edge`."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from natsfleet.shared.client.client import connect
from natsfleet.shared.client.settings import add_connection_options
from natsfleet.shared.process.command_line import EXIT_CODES, add_json_option, command_parser, format_epilog
from natsfleet.shared.process.local_nodes import DATA_DIR_VARIABLE
from natsfleet.shared.system.enrolment import AddSite
from natsfleet.shared.wire.edge import NAME_CHARS_MAX
from natsfleet.tools.admin import choose_connection
from natsfleet.tools.arguments import parse_items, parse_whole_seconds
from natsfleet.tools.command import run_command
from natsfleet.tools.edge import hub, settings_commands
from natsfleet.tools.edge.join import set_up_site
from natsfleet.tools.edge.site_cluster import parse_servers
from natsfleet.tools.edge.site_files import SITE_FILE
from natsfleet.tools.tasks import run_async

HUB_VARIABLE: Final = "NATSFLEET_HUB"
LIFETIME_MAX_DAYS: Final = 365


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code. `join` replaces this process with the server."""
    split = arguments.index("--") if "--" in arguments and arguments[0] == "join" else len(arguments)
    parser = build_parser()
    options = parser.parse_args(arguments[:split])
    settings_commands.check_usage(parser, options)
    program = f"natsfleet edge {options.action}"
    if options.action != "join":
        return run_command(program, lambda: run_async(_manage, options), as_json=options.json)
    directory = options.dir.absolute()
    config = str(directory / SITE_FILE)
    code = run_command(
        program, lambda: {"name": set_up_site(directory, options.token), "config": config}, as_json=options.json
    )
    if code or options.no_start:
        return code
    # The launcher starts the interpreter with flags of its own.
    launcher = sys.orig_argv[: len(sys.orig_argv) - len(sys.argv) + 1]
    os.execv(sys.executable, [*launcher, "server", "-c", config, *arguments[split + 1 :]])


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet edge",
        "Enrols and manages edge sites. `join` runs at a site. "
        "The other actions run beside a node of the hub, or as a system user.",
        example="natsfleet edge add store7 --hub hub.example.com:7422",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")

    def add_action(name: str, text: str, *, example: str) -> argparse.ArgumentParser:
        epilog = format_epilog(example=f"natsfleet edge {name} {example}", exit_codes=EXIT_CODES)
        action = actions.add_parser(
            name,
            help=text,
            description=f"{text[0].upper()}{text[1:]}.",
            epilog=epilog,
            formatter_class=parser.formatter_class,
        )
        add_json_option(action)
        if name != "join":
            add_connection_options(action, as_system_user=True)
        return action

    add = add_action(
        "add", "create the hub's streams for a site, and print the command that it runs", example="store7 --group shops"
    )
    add.add_argument(
        "name",
        metavar="NAME",
        help=f"the site's JetStream domain, and its server or cluster name, "
        f"of up to {NAME_CHARS_MAX} letters, digits, - and _",
    )
    add.add_argument(
        "--hub",
        default=os.environ.get(HUB_VARIABLE, ""),
        type=parse_items,
        metavar="HOST:PORT,...",
        help=f"the leafnode ports as the site reaches them, or wss:// URLs "
        f"(default: ${HUB_VARIABLE}, or the node's own address)",
    )
    add.add_argument("--group", default="", help="a group of the hub's edge block, whose rights the site gets as well")
    add.add_argument(
        "--expires",
        type=_parse_lifetime,
        default="24h",
        metavar="DURATION",
        help=f"how long the token is valid (default: %(default)s, at most {LIFETIME_MAX_DAYS}d)",
    )
    add.add_argument("--replace", action="store_true", help="lock out the device that has the site")
    add.add_argument(
        "--no-tls",
        action="store_true",
        help="allow a leafnode port without TLS, at which the site cannot verify the hub",
    )
    kind = add.add_mutually_exclusive_group()
    kind.add_argument(
        "--servers",
        type=parse_servers,
        metavar="SERVER=HOST:PORT,...",
        help="make the site a cluster of these servers, which reach each other at these addresses",
    )
    kind.add_argument(
        "--nats-server",
        type=Path,
        metavar="DIR",
        help="write the files for a site that runs nats-server, with a key in place of a token",
    )
    settings_commands.add_actions(add_action)
    revoke = add_action("revoke", "disconnect a site, and refuse its key and its token", example="store7")
    revoke.add_argument("name", metavar="NAME", help="the site")
    group = add_action("group", "move a site to another group", example="store7 shops")
    group.add_argument("name", metavar="NAME", help="the site")
    group.add_argument("group", metavar="GROUP", help='a group of the edge block, or "" for none')
    join = add_action(
        "join", "enrol this machine and run its server, with any flags after --", example="TOKEN -- -p 4225"
    )
    join.add_argument("token", metavar="TOKEN", nargs="?", help="not needed once the site has been set up")
    join.add_argument(
        "--dir",
        type=Path,
        default=Path(os.environ.get(DATA_DIR_VARIABLE) or "data"),
        help=f"for the site's key, configuration and streams (default: ${DATA_DIR_VARIABLE}, or ./data)",
    )
    join.add_argument(
        "--no-start",
        action="store_true",
        help=f"only write the files; `natsfleet server -c DIR/{SITE_FILE}` then runs the site",
    )
    return parser


def _parse_lifetime(text: str) -> int:
    seconds = parse_whole_seconds(text)
    if not 0 < seconds <= LIFETIME_MAX_DAYS * 24 * 3600:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration from 1s to {LIFETIME_MAX_DAYS}d")
    return seconds


async def _manage(options: argparse.Namespace) -> Mapping[str, object]:
    async with connect(choose_connection(options, node="")) as client:
        if options.action in settings_commands.ACTIONS:
            return await settings_commands.run_action(client, options)
        if options.action == "revoke":
            return await hub.revoke_site(client, options.name)
        if options.action == "group":
            return await hub.set_group(client, options.name, options.group)
        request = AddSite(
            name=options.name,
            group=options.group,
            lifetime_s=options.expires,
            replaces=options.replace,
            urls=options.hub,
            allows_plaintext=options.no_tls,
        )
        if options.nats_server is not None:
            return await hub.add_plain_site(client, request, options.nats_server)
        if options.servers is not None:
            return await hub.add_clustered_site(client, request, options.servers)
        return await hub.add_site(client, request)
