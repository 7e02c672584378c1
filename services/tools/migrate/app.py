"""The command line of `natsfleet migrate`."""

from __future__ import annotations

import argparse
import os
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.parse import quote

import msgspec

from natsfleet.shared.backup.archive import HISTORY_FORMAT_MIN
from natsfleet.shared.backup.requests import BackupAccounts
from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.settings import ConnectionSettings, add_connection_options, apply_context, read_flags
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.shared.wire.jetstream_values import is_valid_name
from natsfleet.shared.wire.text_files import decode_text
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.tools.arguments import parse_wait
from natsfleet.tools.command import lock_state_file, progress, run_command
from natsfleet.tools.migrate import run
from natsfleet.tools.migrate.history import can_export
from natsfleet.tools.migrate.journal import load_journal
from natsfleet.tools.migrate.migration import Migration
from natsfleet.tools.migrate.origins import ASSUMPTION_FLAG
from natsfleet.tools.migrate.selection import Settings
from natsfleet.tools.migrate.way_back import WayBack
from natsfleet.tools.staging import check_release
from natsfleet.tools.tasks import run_async


class _Logins(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename={"source": "from", "target": "to"}):
    """One entry of the `--accounts` file. It adds to the flags of each side."""

    source: ConnectionSettings = ConnectionSettings()
    target: ConnectionSettings = ConnectionSettings()


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet migrate",
        "Moves streams, buckets and consumers to natsfleet. "
        "At the cut-over the source's streams stop accepting and delivering messages; no data is deleted there.",
        example="natsfleet migrate --from nats://old:4222 --to nats://new:4222 --copy-only",
    )
    parser.add_argument("--accounts", metavar="FILE", type=Path, help="JSON with both logins of each account to move")
    parser.add_argument(
        "--stream",
        action="append",
        default=[],
        type=_parse_name,
        help="migrate only this stream; may be repeated. Move a mirror or source together with its origin",
    )
    parser.add_argument(
        "--replicas", type=int, choices=range(1, 6), help="replica count on the target (default: as on the source)"
    )
    parser.add_argument(
        "--drop-placement", action="store_true", help="leave out the source's placement cluster and tags"
    )
    parser.add_argument(
        ASSUMPTION_FLAG,
        action="store_true",
        help="the origins in other accounts and domains that do not answer stream info are no work queues",
    )
    parser.add_argument(
        "--leave-mqtt-messages",
        action="store_true",
        help="cut over although messages are queued for MQTT sessions, which do not migrate",
    )
    parser.add_argument(
        "--ack-wait",
        type=parse_wait,
        default=5.0,
        metavar="DURATION",
        help="time to wait for outstanding acks at the cut-over (default: %(default)gs)",
    )
    parser.add_argument(
        "--state",
        metavar="FILE",
        type=Path,
        default=Path("natsfleet-migrate.json"),
        help="state file, one for each account or set of streams (default: %(default)s)",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--copy-only", action="store_true", help="stop before the cut-over; the source is not changed")
    mode.add_argument("--abort", action="store_true", help="resume the source and delete the unfinished copies")
    parser.add_argument("--back", action="store_true", help="after a cut-over, return the streams to the old server")
    add_json_option(parser)
    for side in ("from", "to"):
        add_connection_options(parser, side)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.back and options.copy_only:
        parser.error("--back cannot be combined with --copy-only")
    if options.accounts and options.stream:
        parser.error("--stream cannot be combined with --accounts")
    for side in () if options.accounts else ("from", "to"):
        if not (flags := read_flags(options, side)).url and not flags.context:
            parser.error(f"--{side} or --{side}-context is required")
    return run_command(parser.prog, lambda: run_async(_run, options), as_json=options.json)


def _parse_name(text: str) -> str:
    if not text or not is_valid_name(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid name")
    return text


def _read_accounts(path: Path | None) -> dict[str, _Logins]:
    if path is None:
        return {"": _Logins()}
    try:
        accounts = decode_json(decode_text(path.read_bytes()).encode(), dict[str, _Logins])
    except ValueError as error:
        raise CommandError(f"{path} is not a list of accounts: {error}") from None
    if not accounts or "" in accounts:
        raise CommandError(f"{path} must name at least one account, and each needs a name")
    return accounts


async def _open(stack: AsyncExitStack, given: ConnectionSettings, *, side: str) -> JetStream:
    if not (settings := apply_context(given, os.environ)).url:
        raise CommandError(f"the {side} has no URL")
    js = JetStream(await stack.enter_async_context(connect(settings)), side=side)
    await js.check_enabled()
    return js


async def _run(options: argparse.Namespace) -> run.Outcome:
    migrations, ways = dict[str, Migration](), dict[str, WayBack]()
    old_side, new_side = ("target", "source") if options.back else ("source", "target")
    async with AsyncExitStack() as stack:
        stack.enter_context(lock_state_file(options.state))
        for account, logins in _read_accounts(options.accounts).items():
            try:
                old = await _open(stack, read_flags(options, "from").override(logins.source), side=old_side)
                new = await _open(stack, read_flags(options, "to").override(logins.target), side=new_side)
                await new.check_import_api()
            except CommandError as error:
                raise CommandError(f"account {account}: {error}" if account else str(error)) from None
            if (old_max := old.client.info.max_payload) > (new_max := new.client.info.max_payload):
                progress(f"warning: max_payload is {old_max} on the {old_side} but {new_max} on the {new_side}")
            state = Path(f"{options.state}.{quote(account, safe='')}.json") if account else options.state
            settings = Settings(
                state, options.stream, options.replicas, options.drop_placement, options.leave_mqtt_messages
            )
            if options.back:
                ways[account] = WayBack(original=old, natsfleet=new, settings=settings)
            else:
                journal = load_journal(state, source=str(old.client.servers), target=str(new.client.servers))
                staging_format = (await new.read(BackupAccounts, "ACCOUNT.BACKUP")).staging_format
                check_release(staging_format)
                with_history = staging_format >= HISTORY_FORMAT_MIN and not options.abort and await can_export(old)
                migrations[account] = Migration(old, new, journal, settings, with_history=with_history)
        if options.back:
            return await run.go_back(
                ways,
                should_abort=options.abort,
                ack_wait_s=options.ack_wait,
                assumes_no_work_queue=options.assume_no_work_queue,
            )
        if options.abort:
            return await run.abort(migrations)
        return await run.migrate(
            migrations,
            copy_only=options.copy_only,
            ack_wait_s=options.ack_wait,
            assumes_no_work_queue=options.assume_no_work_queue,
        )
