"""The command line of the actions of `natsfleet edge` that watch sites and change their settings."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Protocol

from natsfleet.shared.client.client import Client
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.system.site_settings import (
    PARALLEL_DEFAULT,
    PARALLEL_MAX,
    TEXT_BYTES_MAX,
    StartRollout,
    format_scope,
)
from natsfleet.shared.wire.site_settings import CONFIRM_DEFAULT_S, CONFIRM_MAX_S, LOG_LINES_MAX
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text
from natsfleet.tools.arguments import parse_items, parse_whole_seconds
from natsfleet.tools.edge import listing, rollout, trust

ACTIONS: Final = ("list", "status", "logs", "trust", "rollout")
CONFIRM_MIN_S: Final = 3
"""A site waits a second or two before it reconnects."""
_FLAGS_BY_STEP: Final = {
    "start": ("file", "hub", "group", "site", "order", "parallel", "confirm_within", "skip"),
    "status": (),
    "resume": ("skip",),
    "rollback": ("skip",),
    "show": ("group", "site"),
}


class AddAction(Protocol):
    def __call__(self, name: str, text: str, *, example: str) -> argparse.ArgumentParser: ...


def add_actions(add_action: AddAction) -> None:
    add_action("list", "list the sites with their states, versions, settings and backlogs", example="--json")
    status = add_action("status", "show the state of one site, and why it has refused settings", example="store7")
    status.add_argument("name", metavar="NAME", help="the site")
    logs = add_action("logs", "print the latest log lines of a connected site", example="store7 --lines 500")
    logs.add_argument("name", metavar="NAME", help="the site, or one server of a clustered site")
    logs.add_argument(
        "--lines",
        type=lambda text: _parse_count(text, LOG_LINES_MAX),
        default=100,
        metavar="N",
        help=f"how many (default: %(default)s, at most {LOG_LINES_MAX})",
    )
    add_action(
        "trust", "name the sites that lack a CA of the hub's ca_file, and fail if there are any", example="--json"
    )
    example = "start --file mqtt.conf --order pilot"
    _add_rollout_arguments(add_action("rollout", "change the settings of sites, one group at a time", example=example))


def _add_rollout_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "step",
        choices=tuple(_FLAGS_BY_STEP),
        metavar="STEP",
        help="start: replace the settings of all sites, a group or a site. "
        "status: show how far the latest rollout has come. "
        "resume: continue it, and try again where it has failed. "
        "rollback: undo it. "
        "show: print the settings of all sites, a group or a site",
    )
    parser.add_argument("--file", help="the options, in the syntax of a configuration file, or - for standard input")
    parser.add_argument(
        "--hub",
        type=parse_items,
        metavar="HOST:PORT,...",
        help='the addresses that the sites dial, or "" for those of their tokens',
    )
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument("--group", type=_parse_name, help="the settings of this group, in place of those of all sites")
    scope.add_argument("--site", type=_parse_name, metavar="NAME", help="the settings of this site")
    parser.add_argument(
        "--order",
        type=parse_items,
        metavar="GROUP,...",
        help="the groups to start with (default: as in the edge block)",
    )
    parser.add_argument(
        "--parallel",
        type=lambda text: _parse_count(text, PARALLEL_MAX),
        metavar="N",
        help=f"how many sites change at a time (default: {PARALLEL_DEFAULT}, at most {PARALLEL_MAX})",
    )
    parser.add_argument(
        "--confirm-within",
        type=_parse_confirm_time,
        metavar="DURATION",
        help=f"a site reverts unless it reaches the hub in this time (default: {CONFIRM_DEFAULT_S}s, at most 1h)",
    )
    parser.add_argument("--skip", type=parse_items, metavar="NAME,...", help="sites that the rollout does not wait for")


def _parse_name(text: str) -> str:
    """An unset variable in a script must not turn a change for one site into one for all."""
    if not text:
        raise argparse.ArgumentTypeError("the name is empty")
    return text


def _parse_count(text: str, count_max: int) -> int:
    if not (text.isascii() and text.isdigit() and 1 <= int(text) <= count_max):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 1 to {count_max}")
    return int(text)


def _parse_confirm_time(text: str) -> int:
    seconds = parse_whole_seconds(text)
    if not CONFIRM_MIN_S <= seconds <= CONFIRM_MAX_S:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration from {CONFIRM_MIN_S}s to 1h")
    return seconds


def check_usage(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Exit if a flag of `rollout` does not belong to its step."""
    if options.action != "rollout":
        return
    for flag in _FLAGS_BY_STEP["start"]:
        if getattr(options, flag) is not None and flag not in _FLAGS_BY_STEP[options.step]:
            parser.error(f"rollout {options.step} takes no --{flag.replace('_', '-')}")
    if options.step == "start" and options.file is None and options.hub is None:
        parser.error("rollout start needs --file, --hub or both")


async def run_action(client: Client, options: argparse.Namespace) -> Mapping[str, object]:
    """Run one of `ACTIONS`. Raise CommandError."""
    if options.action == "list":
        return await listing.list_sites(client)
    if options.action == "status":
        return await listing.show_status(client, options.name)
    if options.action == "logs":
        return await listing.show_logs(client, options.name, lines=options.lines)
    if options.action == "trust":
        return await trust.show_trust(client)
    return await _run_rollout(client, options)


async def _run_rollout(client: Client, options: argparse.Namespace) -> Mapping[str, object]:
    group, site, skipped = options.group or "", options.site or "", options.skip or []
    if options.step == "status":
        return await rollout.show_rollout(client)
    if options.step == "show":
        return await rollout.show_layer(client, format_scope(group=group, site=site))
    if options.step != "start":
        return await rollout.resume(client, skipped=skipped, rolls_back=options.step == "rollback")
    request = StartRollout(
        group=group,
        site=site,
        text=None if options.file is None else _read_text(options.file),
        urls=options.hub,
        order=options.order or [],
        parallel=options.parallel or PARALLEL_DEFAULT,
        confirm_s=options.confirm_within or CONFIRM_DEFAULT_S,
    )
    return await rollout.start(client, request, skipped=skipped)


def _read_text(path: str) -> str:
    if path == "-":
        data = sys.stdin.buffer.read(TEXT_BYTES_MAX + 1)
        # `docker exec` without `--interactive` gives a command no input, which must not remove every site's users.
        if not data:
            raise CommandError("standard input is empty; to remove the settings, give an empty file or a comment")
    else:
        with Path(path).open("rb") as file:
            data = file.read(TEXT_BYTES_MAX + 1)
    if len(data) > TEXT_BYTES_MAX:
        raise CommandError(f"{path} exceeds {TEXT_BYTES_MAX >> 10} KiB")
    try:
        return decode_text(data)
    except TextEncodingError as error:
        raise CommandError(f"cannot read {path}: {error}") from None
