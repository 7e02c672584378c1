"""The command line of `natsfleet redrive`."""

from __future__ import annotations

import argparse
import os
from typing import TypedDict

from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import Selection
from natsfleet.shared.client.redrive.run import Redrive
from natsfleet.shared.client.redrive.sender import Sender
from natsfleet.shared.client.settings import add_connection_options, resolve_settings
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from natsfleet.shared.wire.jetstream_values import CAUSES, is_valid_name
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress, run_command
from natsfleet.tools.tasks import run_async


class Outcome(TypedDict):
    """The output of `--json`: the sequences of the letters that were sent, and why each of the others was not."""

    sent: list[int]
    skipped: dict[int, str]


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet redrive",
        "Publishes dead letters to their origin streams, and deletes each once it is stored there.",
        example="natsfleet redrive DEAD --consumer worker --dry-run",
    )
    parser.add_argument("stream", help="the dead letter stream")
    parser.add_argument("--dry-run", action="store_true", help="list the letters and change nothing")
    parser.add_argument("--keep", action="store_true", help="do not delete the letters")
    parser.add_argument(
        "--to-subject",
        metavar="SUBJECT",
        help="publish on this subject of the origin, in place of the letter's own",
    )
    add_json_option(parser)
    add_connection_options(parser)
    filters = parser.add_argument_group("filters")
    filters.add_argument("--origin", metavar="STREAM", help="only the letters from this stream")
    filters.add_argument("--consumer", metavar="NAME", help="only those that this consumer gave up")
    filters.add_argument("--subject", default=">", help="only those with this subject; wildcards are allowed")
    filters.add_argument("--reason", choices=CAUSES, help="why the consumer gave them up")
    filters.add_argument(
        "--first-seq", type=_parse_count, default=1, metavar="N", help="the first sequence in the dead letter stream"
    )
    filters.add_argument(
        "--last-seq", type=_parse_count, metavar="N", help="the last sequence in the dead letter stream"
    )
    filters.add_argument("--limit", type=_parse_count, metavar="N", help="stop after sending this many")
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    for name in (options.stream, options.origin, options.consumer):
        if name is not None and not (name and is_valid_name(name)):
            parser.error(f"{name!r} is not a valid name")
    if not is_valid_subject(options.subject):
        parser.error(f"{options.subject!r} is not a valid subject")
    if options.to_subject is not None and not is_valid_literal_subject(options.to_subject):
        parser.error(f"{options.to_subject!r} is not a valid subject without wildcards")
    if options.last_seq is not None and options.last_seq < options.first_seq:
        parser.error("--last-seq is below --first-seq")
    return run_command(parser.prog, lambda: run_async(_run, options), as_json=options.json)


def _parse_count(text: str) -> int:
    if not text.isdecimal() or not 0 < int(text) < 1 << 63:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive 64-bit integer")
    return int(text)


async def _run(options: argparse.Namespace) -> Outcome:
    selection = Selection(**{name: getattr(options, name) for name in Selection.__struct_fields__})
    async with connect(resolve_settings(options, os.environ)) as client:
        api = JetStream(client, side="server")
        sender = Sender(api, source=options.stream, to_subject=options.to_subject, report=progress)
        redrive = Redrive(api, sender, stream=await api.stream(options.stream), selection=selection, report=progress)
        sent, skipped, error = await redrive.run(dry_run=options.dry_run, keep=options.keep)
    if error is not None:
        raise error
    outcome = Outcome(sent=sent, skipped={each.seq: each.reason for each in skipped})
    if skipped:
        left = counted(len(skipped), "message cannot be sent and stays", "messages cannot be sent and stay")
        raise CommandError(f"{left} in {options.stream}", result=outcome)
    return outcome
