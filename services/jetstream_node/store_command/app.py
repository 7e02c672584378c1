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
from services.jetstream_node.backup.consumers import encode_archive_head
from services.jetstream_node.schema.config import render_config
from services.jetstream_node.storage.encryption import DecryptionError
from services.jetstream_node.store_command.reader import StoredReplica, StoreReader, open_store
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.layers import S2Session
from services.shared.files.directory_lock import DirectoryLockedError

KEY_VARIABLE: Final = "JS_KEY"
PROGRESS_S: Final = 1.0
EXIT_DAMAGED: Final = 1
EXIT_FAILED: Final = 2


def _build_parser() -> argparse.ArgumentParser:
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
        command.add_argument("--stream", help="read only streams with this name")
        command.add_argument(
            "--quarantined", action="store_true", help="read the quarantined replicas instead of the live ones"
        )
        if name == "export":
            command.add_argument("target", metavar="TARGET", type=Path)
    return parser


def run_store(argv: list[str]) -> int:
    """Run the subcommand and return the exit code."""
    arguments = _build_parser().parse_args(argv)
    try:
        with open_store(
            arguments.store_dir, JetStreamOptions(encryption_key=os.environ.get(KEY_VARIABLE, ""))
        ) as store:
            return _process_replicas(store, arguments)
    except DecryptionError:
        print(f"natsfleet store: the store is encrypted; put its key into ${KEY_VARIABLE}", file=sys.stderr)
    except (OSError, ValueError, DirectoryLockedError) as error:
        print(f"natsfleet store: {error}", file=sys.stderr)
    return EXIT_FAILED


def _process_replicas(store: StoreReader, arguments: argparse.Namespace) -> int:
    replicas = [
        replica
        for replica in store.replicas()
        if replica.is_quarantined == arguments.quarantined and arguments.stream in (None, replica.name)
    ]
    if arguments.stream and not replicas:
        raise ValueError(f"the store has no stream {arguments.stream!r}")
    problems = _report("store", store.take_findings())
    for number, replica in enumerate(replicas, 1):
        try:
            store.open(replica)
        except OSError as error:
            problems += _report(f"{replica.path} {_printable(replica.name)}", [f"cannot be opened: {error}"])
            continue
        info = store.info()
        label, state = _printable(f"{replica.account or '?'} > {info.config.name}"), info.state
        print(
            f"[{number}/{len(replicas)}] {label}: {state['messages']} messages "
            f"({state['first_seq']} to {state['last_seq']}), "
            f"{state['bytes']} bytes, {state['consumer_count']} consumers, in {replica.path}",
            flush=True,
        )
        if lost := state.get("lost"):
            print(f"  {len(lost['msgs'])} message(s) were declared lost, from sequence {lost['msgs'][0]}")
        if arguments.command == "export":
            _export(store, replica, arguments.target)
        elif arguments.command == "verify":
            print(f"  read {sum(map(len, _read(store)))} bytes")
        problems += _report(label, store.take_findings())
    print(f"{len(replicas)} stream(s), {problems} problem(s)")
    return EXIT_DAMAGED if problems else 0


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)


def _report(label: str, findings: list[str]) -> int:
    for finding in findings:
        print(f"DAMAGED {label}: {finding}")
    return len(findings)


def _read(store: StoreReader) -> Iterator[bytes]:
    """Yield the messages of the open replica, printing progress to stderr."""
    last, due = store.info().state["last_seq"], time.monotonic() + PROGRESS_S
    for chunk in store.read_chunks():
        if time.monotonic() > due:
            due = time.monotonic() + PROGRESS_S
            print(f"  at sequence {chunk.next_seq or last} of {last}", file=sys.stderr)
        yield chunk.data


def _file_name(name: str) -> str:
    return quote(name, safe="$").replace(".", "%2E")


def _export(store: StoreReader, replica: StoredReplica, target: Path) -> None:
    info, compressor = store.info(), S2Session("s2_fast")
    owner = replica.account if replica.account and not replica.is_quarantined else os.path.basename(replica.path)
    directory = target / _file_name(owner) / _file_name(info.config.name)
    directory.mkdir(parents=True, mode=0o700)
    with (directory / "stream.tar.s2").open("wb") as archive:
        archive.write(compressor.compress(encode_archive_head(info.state, store.consumers())))
        archive.writelines(map(compressor.compress, _read(store)))
        archive.write(compressor.compress(END))
    # Written last: an interrupted export cannot be restored by mistake.
    metadata = {"config": render_config(info.config), "state": info.state}
    (directory / "backup.json").write_text(json.dumps(metadata, indent=2), encoding="utf-8")
    print(f"  exported to {directory}")
