"""`natsfleet store`: lists, verifies and exports the streams of a stopped node."""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import quote

from services.jetstream_node.backup.archive import END
from services.jetstream_node.backup.consumers import archive_head
from services.jetstream_node.file_keys import LockedError
from services.jetstream_node.offline_store import Copy, StoppedStore, stopped_store
from services.jetstream_node.streams.config import shown_stream, stream_config
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.layers import S2Session
from services.shared.runtime.held_directory import DirectoryHeldError

KEY_VARIABLE: Final = "JS_KEY"
PROGRESS_S: Final = 1.0
EXIT_DAMAGED: Final = 1
EXIT_FAILED: Final = 2


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="natsfleet store",
        description="Reads the JetStream store of a stopped node without changing it.",
        epilog=f"An encrypted store needs its key in ${KEY_VARIABLE}. Exit code 1: damage was found; 2: the command failed.",
    )
    commands = parser.add_subparsers(dest="command", required=True)
    for name, text in (
        ("inspect", "list the streams"),
        ("verify", "read every message and check its checksums"),
        ("export", "write TARGET/ACCOUNT/STREAM for `nats stream restore`"),
    ):
        command = commands.add_parser(name, help=text, description=text)
        command.add_argument("store_dir", metavar="DIR", help="the node's store_dir")
        command.add_argument("--stream", help="only streams of this name")
        command.add_argument(
            "--quarantined", action="store_true", help="the quarantined copies instead of the live ones"
        )
        if name == "export":
            command.add_argument("target", metavar="TARGET", type=Path)
    return parser


def run_store(words: list[str]) -> int:
    """Runs the subcommand; returns the exit code."""
    arguments = _parser().parse_args(words)
    try:
        with stopped_store(
            arguments.store_dir, JetStreamOptions(encryption_key=os.environ.get(KEY_VARIABLE, ""))
        ) as store:
            return _visit(store, arguments)
    except LockedError:
        print(f"natsfleet store: the store is encrypted; put its key into ${KEY_VARIABLE}", file=sys.stderr)
    except (OSError, ValueError, DirectoryHeldError) as error:
        print(f"natsfleet store: {error}", file=sys.stderr)
    return EXIT_FAILED


def _visit(store: StoppedStore, arguments: argparse.Namespace) -> int:
    copies = [
        copy
        for copy in store.copies()
        if copy.is_quarantined == arguments.quarantined and arguments.stream in (None, copy.name)
    ]
    if arguments.stream and not copies:
        raise ValueError(f"the store has no stream {arguments.stream!r}")
    problems = _report("store", store.take_findings())
    for number, copy in enumerate(copies, 1):
        try:
            store.open(copy)
        except OSError as error:
            problems += _report(f"{copy.path} {_printable(copy.name)}", [f"cannot be opened: {error}"])
            continue
        info = store.view("info")
        label, state = _printable(f"{copy.account or '?'} > {info['config']['name']}"), info["state"]
        print(
            f"[{number}/{len(copies)}] {label}: {state['messages']} messages ({state['first_seq']} to {state['last_seq']}), "
            f"{state['bytes']} bytes, {state['consumer_count']} consumers, in {copy.path}",
            flush=True,
        )
        if arguments.command == "export":
            _export(store, copy, arguments.target)
        elif arguments.command == "verify":
            print(f"  read {sum(map(len, _read(store)))} bytes")
        problems += _report(label, store.take_findings())
    print(f"{len(copies)} stream(s), {problems} problem(s)")
    return EXIT_DAMAGED if problems else 0


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)


def _report(label: str, findings: list[str]) -> int:
    for finding in findings:
        print(f"DAMAGED {label}: {finding}")
    return len(findings)


def _read(store: StoppedStore) -> Iterator[bytes]:
    """The messages of the open copy, with progress on standard error."""
    last, due = store.view("info")["state"]["last_seq"], time.monotonic() + PROGRESS_S
    for piece in store.pieces():
        if time.monotonic() > due:
            due = time.monotonic() + PROGRESS_S
            print(f"  at sequence {piece.following or last} of {last}", file=sys.stderr)
        yield piece.data


def _file_name(name: str) -> str:
    return quote(name, safe="$").replace(".", "%2E")


def _export(store: StoppedStore, copy: Copy, target: Path) -> None:
    info, packer = store.view("info"), S2Session("s2_fast")
    owner = copy.account if copy.account and not copy.is_quarantined else os.path.basename(copy.path)
    folder = target / _file_name(owner) / _file_name(info["config"]["name"])
    folder.mkdir(parents=True, mode=0o700)
    with (folder / "stream.tar.s2").open("wb") as archive:
        archive.write(packer.pack(archive_head(info["state"], store.view("states")["consumers"])))
        archive.writelines(map(packer.pack, _read(store)))
        archive.write(packer.pack(END))
    # Written last: an interrupted export cannot be restored by mistake.
    about = {"config": shown_stream(stream_config(info["config"])), "state": info["state"]}
    (folder / "backup.json").write_text(json.dumps(about, indent=2), encoding="utf-8")
    print(f"  exported to {folder}")
