"""The command line of `natsfleet migrate`."""

from __future__ import annotations

import argparse
import asyncio
from pathlib import Path

from services.jetstream_node.schema.config import is_valid_name
from services.tools.command import lock_state_file, progress, run_command
from services.tools.connection import add_credential_options, connect, without_credentials
from services.tools.migrate.api import JetStream
from services.tools.migrate.journal import load_journal
from services.tools.migrate.migration import Migration, Settings


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="natsfleet migrate",
        description="Moves an account's streams, buckets and consumers to natsfleet. "
        "At the cut-over the source's streams stop accepting and delivering messages; no data is deleted there.",
    )
    for flag, side in (("from", "source"), ("to", "target")):
        parser.add_argument(
            f"--{flag}", dest=side, metavar="URL", required=True, help="nats://[USER:PASSWORD@]HOST:PORT"
        )
        parser.add_argument(f"--{flag}-domain", metavar="NAME", type=_parse_name, help="JetStream domain")
        add_credential_options(parser, f"{flag}-")
    parser.add_argument(
        "--stream", action="append", default=[], type=_parse_name, help="migrate only this stream; may be repeated"
    )
    parser.add_argument(
        "--replicas", type=int, choices=range(1, 6), help="replica count on the target (default: as on the source)"
    )
    parser.add_argument(
        "--drop-placement", action="store_true", help="leave out the source's placement cluster and tags"
    )
    parser.add_argument(
        "--ack-wait", type=float, default=5.0, metavar="SECONDS", help="time to wait for outstanding acks (default: 5)"
    )
    parser.add_argument(
        "--state", type=Path, default=Path("natsfleet-migrate.json"), help="state file (default: %(default)s)"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--copy-only", action="store_true", help="stop before the cut-over; the source is not changed")
    mode.add_argument("--abort", action="store_true", help="resume the source and delete the unfinished copies")
    options = parser.parse_args(arguments)
    return run_command(parser.prog, lambda: asyncio.run(_run(options)))


def _parse_name(text: str) -> str:
    if not text or not is_valid_name(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid name")
    return text


async def _run(options: argparse.Namespace) -> None:
    settings = Settings(options.state, options.stream, options.replicas, options.drop_placement, options.ack_wait)
    async with (
        connect(options.source, vars(options), "from-") as old,
        connect(options.target, vars(options), "to-") as new,
    ):
        source = JetStream(old, side="source", domain=options.from_domain)
        target = JetStream(new, side="target", domain=options.to_domain)
        await source.check_enabled()
        await target.check_import_api()
        if old.max_payload > new.max_payload:
            progress(f"warning: max_payload is {old.max_payload} on the source but {new.max_payload} on the target")
        with lock_state_file(options.state):
            journal = load_journal(
                options.state, source=without_credentials(options.source), target=without_credentials(options.target)
            )
            migration = Migration(source, target, journal, settings)
            await (migration.abort() if options.abort else migration.run(copy_only=options.copy_only))
