"""The arguments of `natsfleet store`."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from natsfleet.shared.process.command_line import add_json_option, command_parser, format_epilog
from natsfleet.shared.process.local_nodes import DATA_DIR_VARIABLE

KEY_VARIABLE: Final = "JS_KEY"


def build_parser() -> argparse.ArgumentParser:
    exit_codes = "0 for an intact store, 1 if damage was found, and 2 if the command failed"
    parser = command_parser(
        "natsfleet store",
        f"Reads the JetStream store of a stopped node without changing it. An encrypted one needs ${KEY_VARIABLE}.",
        example="natsfleet store verify /var/lib/natsfleet",
        exit_codes=exit_codes,
    )
    commands = parser.add_subparsers(dest="command", required=True)
    for name, text in (
        ("inspect", "list the streams"),
        ("verify", "read every message, also in the tiers, and check its checksums"),
        ("export", "write TARGET/ACCOUNT/STREAM for `nats stream restore`"),
    ):
        example = f"natsfleet store {name} /var/lib/natsfleet" + " backups" * (name == "export")
        epilog = format_epilog(example=example, exit_codes=exit_codes)
        command = commands.add_parser(
            name, help=text, description=text, epilog=epilog, formatter_class=parser.formatter_class
        )
        add_json_option(command)
        command.add_argument(
            "store_dir",
            metavar="DIR",
            nargs="?",
            help=f"the node's store_dir (default: ${DATA_DIR_VARIABLE}, which the image sets)",
        )
        command.add_argument("--stream", metavar="NAME", help="read only streams with this name")
        command.add_argument(
            "--quarantined", action="store_true", help="read the quarantined replicas instead of the live ones"
        )
        if name != "inspect":
            command.add_argument(
                "--local-only", action="store_true", help="leave out the messages that are only in a tier"
            )
        if name == "export":
            command.add_argument("target", metavar="TARGET", type=Path, help="the directory to write to")
    return parser
