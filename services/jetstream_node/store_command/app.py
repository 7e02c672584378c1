"""`natsfleet store`: lists, verifies and exports the streams of a stopped node."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, redirect_stdout, suppress
from pathlib import Path
from typing import Final, TypedDict
from urllib.parse import quote

import msgspec

from natsfleet.jetstream_node.backup.consumers import encode_archive_head, encode_saved_consumers
from natsfleet.jetstream_node.schema.config import encode_config
from natsfleet.jetstream_node.storage.encryption import DecryptionError
from natsfleet.jetstream_node.store_command.arguments import KEY_VARIABLE, build_parser
from natsfleet.jetstream_node.store_command.reader import StoredReplica, StoreReader, open_store
from natsfleet.shared.backup.archive import END
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.config.syntax.parser import parse
from natsfleet.shared.engine.native import S2Session
from natsfleet.shared.files.directory_lock import DirectoryLockedError
from natsfleet.shared.process.command_line import ProgressBar, print_json
from natsfleet.shared.process.local_nodes import DATA_DIR_VARIABLE
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.plurals import counted

EXIT_DAMAGED: Final = 1
EXIT_FAILED: Final = 2


class StreamSummary(TypedDict):
    """One replica in the output of `--json`."""

    account: str
    stream: str
    messages: int
    bytes: int
    first_seq: int
    last_seq: int


class Report(TypedDict):
    """The output of `--json`."""

    streams: list[StreamSummary]
    damage: list[str]


def run_store(argv: list[str]) -> int:
    """Run the subcommand and return the exit code."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if not (directory := arguments.store_dir or os.environ.get(DATA_DIR_VARIABLE)):
        parser.error("the following arguments are required: DIR")
    report, code = Report(streams=[], damage=[]), EXIT_FAILED
    try:
        with ExitStack() as stack, redirect_stdout(sys.stderr if arguments.json else sys.stdout):
            _process_replicas(_open(stack, directory), arguments, report)
        code, problem = (EXIT_DAMAGED, "the store is damaged") if report["damage"] else (0, "")
    except DecryptionError:
        problem = f"the store is encrypted; put its key into ${KEY_VARIABLE}"
    except DirectoryLockedError as error:
        problem = (
            f"{error}. Stop that node first; with compose, then use `docker compose run --rm NODE natsfleet store`"
        )
    except (OSError, ValueError) as error:
        problem = str(error)
    if code == EXIT_FAILED:
        print(f"natsfleet store: {problem}", file=sys.stderr)
    if arguments.json:
        print_json(report, error=problem)
    return code


def _open(stack: ExitStack, directory: str) -> StoreReader:
    """Take the key as it is, or else as a server reads `key: $JS_KEY`, which removes quotes and escapes."""
    try:
        options = JetStreamOptions(encryption_key=os.environ.get(KEY_VARIABLE, ""))
        return stack.enter_context(open_store(directory, options))
    except DecryptionError:
        with suppress(ConfigError):
            key = parse(f"key: ${KEY_VARIABLE}", file="", environ=os.environ, read_file=lambda _: b"")["key"].data
            return stack.enter_context(open_store(directory, JetStreamOptions(encryption_key=str(key))))
        raise


def _process_replicas(store: StoreReader, arguments: argparse.Namespace, report: Report) -> None:
    replicas = [
        replica
        for replica in store.replicas()
        if replica.is_quarantined == arguments.quarantined and arguments.stream in (None, replica.name)
    ]
    if arguments.stream and not replicas:
        raise ValueError(f"the store has no stream {arguments.stream!r}")
    problems = report["damage"]
    problems += _report("store", store.take_findings())
    for number, replica in enumerate(replicas, 1):
        try:
            store.open(replica)
        except OSError as error:
            problems += _report(f"{replica.path} {_printable(replica.name)}", [f"cannot be opened: {error}"])
            continue
        info = store.info()
        label, state = _printable(f"{replica.account or '?'} > {info.config.name}"), info.state
        print(
            f"[{number}/{len(replicas)}] {label}: {state.messages} messages "
            f"({state.first_seq} to {state.last_seq}), "
            f"{state.bytes} bytes, {state.consumer_count} consumers, in {replica.path}",
            flush=True,
        )
        report["streams"].append(
            StreamSummary(
                account=replica.account,
                stream=info.config.name,
                messages=state.messages,
                bytes=state.bytes,
                first_seq=state.first_seq,
                last_seq=state.last_seq,
            )
        )
        if lost := state.lost:
            print(
                f"  {counted(len(lost.msgs), 'message was', 'messages were')} declared lost, from sequence {lost.msgs[0]}"
            )
        if arguments.command == "export" and store.is_being_rebuilt():
            print("  not exported: this mirror was being rebuilt, and does not have its origin's bucket")
        elif arguments.command == "export":
            _export(store, replica, arguments.target, is_local_only=arguments.local_only)
        elif arguments.command == "verify":
            _verify(store, is_local_only=arguments.local_only)
        problems += _report(label, store.take_findings())
    print(f"{counted(len(replicas), 'stream')}, {counted(len(problems), 'problem')}")


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)


def _report(label: str, findings: list[str]) -> list[str]:
    for finding in findings:
        print(f"DAMAGED {label}: {finding}")
    return [f"{label}: {finding}" for finding in findings]


def _verify(store: StoreReader, *, is_local_only: bool) -> None:
    print(f"  read {sum(map(len, _read(store, is_local_only=is_local_only)))} bytes")
    if not is_local_only and (count := store.check_objects()):
        print(f"  checked {counted(count, 'object')} in its tier")


def _read(store: StoreReader, *, is_local_only: bool) -> Iterator[bytes]:
    """Yield the messages of the open replica, printing progress to stderr."""
    info = store.info()
    first, last = info.state.first_seq, info.state.last_seq
    with ProgressBar(_printable(info.config.name), total=last - first) as bar:
        for chunk in store.read_chunks(is_local_only=is_local_only):
            bar.update((chunk.next_seq or last) - first)
            yield chunk.data
    if left := store.left_in_tier:
        print(f"  left out the sequences {left[0]} to {left[-1]}, which are in its tier")


def _file_name(name: str) -> str:
    return quote(name, safe="$").replace(".", "%2E")


def _export(store: StoreReader, replica: StoredReplica, target: Path, *, is_local_only: bool) -> None:
    info, compressor = store.info(), S2Session("s2_fast")
    owner = replica.account if replica.account and not replica.is_quarantined else os.path.basename(replica.path)
    directory = target / _file_name(owner) / _file_name(info.config.name)
    directory.mkdir(parents=True, mode=0o700)
    with (directory / "stream.tar.s2").open("wb") as archive:
        # A quarantined replica may have other messages than its history says.
        captured = store.capture(with_history=not replica.is_quarantined)
        head = encode_archive_head(info.state, encode_saved_consumers(store.consumers()), captured)
        archive.write(compressor.compress(head))
        archive.writelines(map(compressor.compress, _read(store, is_local_only=is_local_only)))
        archive.write(compressor.compress(END))
    # Written last: an interrupted export cannot be restored by mistake.
    metadata = encode_json({"config": encode_config(info.config), "state": info.state})
    (directory / "backup.json").write_bytes(msgspec.json.format(metadata))
    print(f"  exported to {directory}")
