"""The command line of `natsfleet init`."""

from __future__ import annotations

import argparse
from pathlib import Path

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.tools.arguments import parse_required_items
from natsfleet.tools.command import progress, run_command
from natsfleet.tools.init.addresses import is_address
from natsfleet.tools.init.certificates import issue_hub_certificate
from natsfleet.tools.init.directory import SecretsDirectory, write_routes, write_system_users
from natsfleet.tools.init.operator import create_operator


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet init",
        "Generates DIR/secrets. A later run keeps all keys and passwords.",
        example="natsfleet init /etc/natsfleet --routes a:6222,b:6222,c:6222 --leafnodes a:7422,b:7422,c:7422",
    )
    parser.add_argument("directory", metavar="DIR", type=Path, help="the directory for the secrets")
    parser.add_argument(
        "--routes", required=True, type=_parse_addresses, metavar="HOST:PORT,...", help="the cluster listeners"
    )
    parser.add_argument(
        "--leafnodes", required=True, type=_parse_addresses, metavar="HOST:PORT,...", help="the leafnode listeners"
    )
    parser.add_argument("--host", action="append", default=[], help="additional host name for the hub's certificate")
    parser.add_argument("--operator", action="store_true", help="also create an operator, accounts and users")
    add_json_option(parser)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)

    def run() -> dict[str, str]:
        try:
            _generate(options)
        except (ValueError, NkeyError) as error:
            raise CommandError(f"cannot generate the secrets in {options.directory}: {error}") from None
        return {"secrets": str(options.directory / "secrets")}

    return run_command(parser.prog, run, as_json=options.json)


def _parse_addresses(text: str) -> list[str]:
    addresses = parse_required_items(text)
    for address in addresses:
        if not is_address(address):
            raise argparse.ArgumentTypeError(f"{address!r} is not HOST:PORT")
    return addresses


def _generate(options: argparse.Namespace) -> None:
    hub = SecretsDirectory(options.directory / "secrets")
    hub.password("route")
    hub.seed("system", KeyKind.USER)
    write_routes(hub, options.routes)
    write_system_users(hub)
    hosts = [*(address.rpartition(":")[0] for address in options.leafnodes), *options.host]
    issue_hub_certificate(hub, [host.strip("[]") for host in hosts])
    if options.operator:
        create_operator(hub)
    progress(f"Secrets are in {options.directory / 'secrets'}")
