"""`natsfleet secret`: the steps in which `rolling-upgrade` replaces a generated secret. Each step can be repeated."""

from __future__ import annotations

import argparse
import os
import re
import sys
from pathlib import Path
from typing import Final, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.tools.command import progress, run_command
from natsfleet.tools.init.directory import (
    NEXT,
    PREVIOUS,
    ROUTE_FILE,
    SYSTEM_FILE,
    SecretsDirectory,
    write_routes,
    write_system_users,
)

_FILES: Final = {"route": ROUTE_FILE, "system": SYSTEM_FILE}
_STEPS: Final = {
    "show": "change nothing",
    "stage": "accept a new value too",
    "switch": "use the new value, and still accept the old one",
    "undo": "use the old value again, and still accept the new one",
    "retire": "accept only the value in use",
}


class SecretState(TypedDict):
    """The output of `--json`. `state` is "single", "staged" or "switched"."""

    state: str


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet secret",
        "Rewrites the files of `natsfleet init` for one step in the replacement of a secret. It touches no node.",
        example="natsfleet secret stage route /etc/natsfleet",
    )
    parser.add_argument("step", choices=_STEPS, help=". ".join(f"{name}: {text}" for name, text in _STEPS.items()))
    parser.add_argument("name", choices=_FILES, help="the route password or the system user")
    parser.add_argument("directory", metavar="DIR", type=Path, help="the directory that was given to `init`")
    parser.add_argument(
        "--stdin",
        action="store_true",
        help="stage: derive the value from 64 hex digits on stdin, to share it among hosts",
    )
    add_json_option(parser)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)

    def run() -> SecretState:
        try:
            return _run(options)
        except (ValueError, NkeyError) as error:
            raise CommandError(f"cannot replace the secret in {options.directory}: {error}") from None

    return run_command(parser.prog, run, as_json=options.json)


def _run(options: argparse.Namespace) -> SecretState:
    file, path = _FILES[options.name], options.directory / "secrets"
    if not (path / file).exists():
        raise CommandError(f"{path / file} does not exist, so `natsfleet init` has not generated this secret there")
    hub = SecretsDirectory(path)
    if options.name == "system" and hub.has("operator.conf"):
        raise CommandError(
            "in operator mode the system user has a JWT; replace it with nsc (docs/howto/replace-secrets.md)"
        )
    match options.step:
        case "stage" if hub.has(file + PREVIOUS):
            raise CommandError(f"the previous {options.name} secret is still accepted; retire it first")
        case "stage":
            entropy = bytes.fromhex(sys.stdin.read()) if options.stdin else os.urandom(nkeys.RAW_BYTES)
            hub.write(file + NEXT, _derive(options.name, entropy))
        case "switch":
            hub.promote(file, source=NEXT, keep_as=PREVIOUS)
        case "undo":
            hub.promote(file, source=PREVIOUS, keep_as=NEXT)
        case "retire":
            hub.remove(file + NEXT, file + PREVIOUS)
    if options.step != "show":
        _regenerate(options.name, hub)
    state = "staged" if hub.has(file + NEXT) else "switched" if hub.has(file + PREVIOUS) else "single"
    progress(f"The {options.name} secret is {state}")
    return SecretState(state=state)


def _derive(name: str, entropy: bytes) -> str:
    if len(entropy) != nkeys.RAW_BYTES:
        raise ValueError(f"stdin must hold {2 * nkeys.RAW_BYTES} hex digits")
    if name == "system":
        return nkeys.generate(nkeys.KeyKind.USER, entropy=entropy)
    return entropy.hex()


def _regenerate(name: str, hub: SecretsDirectory) -> None:
    if name == "route":
        write_routes(hub, re.findall(r'"nats://route:[^@"]*@([^"]+)"', hub.read("routes.conf")))
    else:
        write_system_users(hub)
