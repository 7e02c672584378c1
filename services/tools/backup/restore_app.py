"""The command line of `natsfleet restore`."""

from __future__ import annotations

import argparse
import os
from datetime import datetime
from typing import NamedTuple

from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import add_connection_options, resolve_settings
from natsfleet.shared.process.command_line import command_parser
from natsfleet.shared.wire.jetstream_values import is_valid_name
from natsfleet.tools.backup.codec import DamageError
from natsfleet.tools.backup.deployment import open_deployment
from natsfleet.tools.backup.manifest import Run
from natsfleet.tools.backup.options import (
    add_location_options,
    add_scope_options,
    open_storage,
    parse_count,
    read_passphrase,
    read_scope,
)
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.backup.restore import Restore, RestoreResult
from natsfleet.tools.backup.selection import RestoreSettings
from natsfleet.tools.backup.upkeep import select_runs
from natsfleet.tools.command import progress, run_command
from natsfleet.tools.tasks import run_async


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet restore",
        "Restores a run of `natsfleet backup`, by default the newest, into the account of the login. A user of the system "
        "account restores each account under its own name, which needs `fleet { backup_grant: restore }`.",
        example="natsfleet restore s3://backups/nats --time 2026-12-24T18:00Z --stream ORDERS --creds app.creds",
    )
    add_location_options(parser)
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--run", type=parse_count, metavar="N", help="restore this run")
    which.add_argument("--time", type=_parse_time, help="restore the newest run that had finished by this time")
    add_scope_options(parser)
    existing = parser.add_mutually_exclusive_group()
    for flag, policy, text in (("--skip-existing", "skip", "keep"), ("--replace", "replace", "replace")):
        existing.add_argument(
            flag, dest="existing", action="store_const", const=policy, help=f"{text} the streams that exist"
        )
    parser.add_argument(
        "--delete-first", action="store_true", help="with --replace, delete the streams before their copies are loaded"
    )
    parser.add_argument(
        "--as",
        dest="new_name",
        type=_parse_stream_name,
        metavar="NAME",
        help="restore one stream's messages under this name, without its subjects, sources and consumers",
    )
    parser.add_argument("--keep-expired", action="store_true", help="turn off max_age and message TTLs")
    parser.add_argument("--replicas", type=int, choices=range(1, 6), help="replica count (default: as in the backup)")
    parser.add_argument("--drop-placement", action="store_true", help="leave out the placement cluster and tags")
    parser.add_argument("--dry-run", action="store_true", help="make every check, print the plan, and change nothing")
    add_connection_options(parser, as_system_user=True)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.delete_first and options.existing != "replace":
        parser.error("--delete-first needs --replace")
    return run_command(parser.prog, lambda: run_async(_restore, options), as_json=options.json, handles_sigterm=True)


def _parse_stream_name(text: str) -> str:
    if not text or not is_valid_name(text) or text != text.encode(errors="replace").decode():
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid name for a stream")
    return text


def _parse_time(text: str) -> datetime:
    try:
        if (time := datetime.fromisoformat(text)).tzinfo is not None:
            return time
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"{text!r} is not a time with a zone, such as 2026-12-24T18:00Z")


class _Choice(NamedTuple):
    run: Run
    skipped: list[int]
    """The later runs whose manifest is damaged."""


def _choose_run(repository: Repository, *, number: int | None, time: datetime | None) -> _Choice:
    """Only a search by time passes over damage. Otherwise the operator has asked for the very run that is damaged."""
    numbers = select_runs(repository, number)
    if time is None:
        return _Choice(repository.read_run(numbers[-1]), [])
    skipped, oldest = list[int](), ""
    for each in reversed(numbers):
        try:
            run = repository.read_run(each)
        except DamageError as error:
            progress(f"warning: skipping run {each}, whose time is unknown: {error}")
            skipped.append(each)
            continue
        if datetime.fromisoformat(run.finished) <= time:
            return _Choice(run, sorted(skipped))
        oldest = f"; the oldest finished at {run.finished}"
    raise CommandError(f"no {'intact' if skipped else 'kept'} run had finished by then{oldest}")


async def _restore(options: argparse.Namespace) -> RestoreResult:
    repository = Repository(open_storage(options), read_passphrase(options.passphrase_file))
    run, skipped = _choose_run(repository, number=options.run, time=options.time)
    settings = RestoreSettings(
        scope=read_scope(options),
        is_run_chosen=bool(options.run or options.time),
        existing=options.existing or "refuse",
        deletes_first=options.delete_first,
        new_name=options.new_name or "",
        keeps_expired=options.keep_expired,
        replicas=options.replicas,
        drop_placement=options.drop_placement,
        with_jwts=not options.no_jwts,
        with_digests=options.json,
    )
    async with connect(resolve_settings(options, os.environ)) as client:
        restore = Restore(await open_deployment(client), repository, run, settings, skipped_runs=skipped)
        return await restore.run(is_dry_run=options.dry_run)
