"""The command line of `natsfleet backup`."""

from __future__ import annotations

import argparse
import os
from datetime import timedelta

from msgspec.structs import replace

from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import add_connection_options, resolve_settings
from natsfleet.shared.process.command_line import command_parser
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.tools.arguments import parse_whole_seconds
from natsfleet.tools.backup import upkeep
from natsfleet.tools.backup.backup import Backup, BackupResult
from natsfleet.tools.backup.deployment import Deployment, open_deployment
from natsfleet.tools.backup.lock import Lock
from natsfleet.tools.backup.manifest import Scope
from natsfleet.tools.backup.options import (
    add_location_options,
    add_scope_options,
    open_storage,
    parse_count,
    read_passphrase,
    read_scope,
)
from natsfleet.tools.backup.repository import Repository, initialize
from natsfleet.tools.command import run_command
from natsfleet.tools.tasks import run_async


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    if (index := _find_action(parser, arguments)) is not None:
        action, rest = arguments[index], [*arguments[:index], *arguments[index + 1 :]]
        return _prune(rest) if action == "prune" else _inspect(action, rest)
    options = parser.parse_args(arguments)
    if options.all_accounts and options.account:
        parser.error("--all-accounts cannot be combined with --account")
    return run_command(parser.prog, lambda: run_async(_back_up, options), as_json=options.json, handles_sigterm=True)


def _find_action(parser: argparse.ArgumentParser, arguments: list[str]) -> int | None:
    """Return the index of `list`, `verify` or `prune`, if it stands where a backup would have its location."""
    for index in (index for index, word in enumerate(arguments) if word in ("list", "verify", "prune")):
        if parser.parse_known_args([*arguments[:index], "\0here", "\0later"])[0].location == "\0here":
            return index
    return None


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet backup",
        "Adds a run to a backup of streams, buckets, consumers and the resolver's JWTs. It copies only what has changed, "
        "and does not stop clients. See also `natsfleet backup list`, `natsfleet backup verify` and "
        "`natsfleet backup prune`, each with --help.",
        example="natsfleet backup s3://backups/nats --creds app.creds --passphrase-file passphrase.txt",
    )
    add_location_options(parser)
    parser.add_argument(
        "--all-accounts",
        action="store_true",
        help="all accounts instead of that of the login; needs a system user and `fleet { backup_grant: read }`",
    )
    add_scope_options(parser)
    parser.add_argument("--full", action="store_true", help="copy everything again, and share nothing with other runs")
    parser.add_argument(
        "--verify",
        action="store_true",
        help="read all of the run's data from the storage before the run counts, and copy damaged streams again",
    )
    add_connection_options(parser, as_system_user=True)
    return parser


async def _back_up(options: argparse.Namespace) -> BackupResult:
    storage, passphrase = open_storage(options), read_passphrase(options.passphrase_file)
    async with connect(resolve_settings(options, os.environ)) as client:
        deployment = await open_deployment(client)
        scope = _resolve_scope(options, deployment)
        with Lock(storage, command="backup").hold() as lock:
            initialize(storage, passphrase)
            backup = Backup(deployment, Repository(storage, passphrase), lock, scope=scope, is_full=options.full)
            return await backup.run(with_jwts=not options.no_jwts, verifies=options.verify)


def _resolve_scope(options: argparse.Namespace, deployment: Deployment) -> Scope:
    scope = read_scope(options)
    if deployment.is_system:
        if not options.all_accounts and not scope.accounts:
            raise CommandError("the system account has no streams of its own; add --all-accounts or --account")
        return scope
    if options.all_accounts or scope.accounts not in ([], deployment.accounts):
        own = quote_unprintable(deployment.accounts[0])
        raise CommandError(f"this login reaches only account {own}; other accounts need a user of the system account")
    return replace(scope, accounts=deployment.accounts)


def build_action_parsers() -> dict[str, argparse.ArgumentParser]:
    """Return the parsers of the actions, for the reference. argparse cannot tell an action from a location."""
    return {action: _build_inspect_parser(action) for action in ("list", "verify")} | {"prune": _build_prune_parser()}


def _build_inspect_parser(action: str) -> argparse.ArgumentParser:
    parser = command_parser(
        f"natsfleet backup {action}",
        "Lists the runs of a backup, or the streams of one run."
        if action == "list"
        else "Reads a whole backup, and checks that each run has all its messages unchanged.",
        example=f"natsfleet backup {action} /backups/nats",
    )
    add_location_options(parser)
    parser.add_argument("--run", type=parse_count, metavar="N", help="only this run")
    return parser


def _build_prune_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet backup prune",
        "Removes the runs that no --keep option names, and the data that no remaining run has. The newest run stays.",
        example="natsfleet backup prune /backups/nats --keep-last 7 --keep-within 30d",
    )
    add_location_options(parser)
    parser.add_argument("--keep-last", type=parse_count, metavar="N", help="keep the newest N runs")
    parser.add_argument(
        "--keep-within", type=_parse_age, metavar="AGE", help="keep the runs of the last 36h, 30d or 8w"
    )
    parser.add_argument(
        "--remove", action="append", default=[], type=parse_count, metavar="N", help="remove this run; may be repeated"
    )
    parser.add_argument("--dry-run", action="store_true", help="say what would be removed, and change nothing")
    return parser


def _inspect(action: str, arguments: list[str]) -> int:
    parser = _build_inspect_parser(action)
    options = parser.parse_args(arguments)

    def inspect() -> upkeep.ListResult | upkeep.VerifyResult:
        repository = Repository(open_storage(options), read_passphrase(options.passphrase_file))
        return (upkeep.list_runs if action == "list" else upkeep.verify)(repository, number=options.run)

    return run_command(parser.prog, inspect, as_json=options.json)


def _prune(arguments: list[str]) -> int:
    parser = _build_prune_parser()
    options = parser.parse_args(arguments)
    retention = upkeep.Retention(options.keep_last, options.keep_within, options.remove)
    if not any(retention):
        parser.error("--keep-last, --keep-within or --remove is required")

    def prune() -> upkeep.PruneResult:
        storage = open_storage(options)
        repository = Repository(storage, read_passphrase(options.passphrase_file))
        with Lock(storage, command="prune").hold() as lock:
            return upkeep.prune(repository, lock, retention, is_dry_run=options.dry_run)

    return run_command(parser.prog, prune, as_json=options.json, handles_sigterm=True)


def _parse_age(text: str) -> timedelta:
    seconds = parse_whole_seconds(text)
    if not seconds:
        raise argparse.ArgumentTypeError(f"{text!r} is not an age such as 90m, 36h, 30d or 8w")
    return timedelta(seconds=seconds)
