"""Backup archives in both formats, and the batches of a migration. Mutations are made before compression."""

from __future__ import annotations

import io
import struct
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, Final

import msgspec

from natsfleet.jetstream_node.api.handlers.fragments import decode_packed
from natsfleet.jetstream_node.backup.consumers import build_position_step, decode_configs, plan_restore
from natsfleet.jetstream_node.backup.loader import find_source_positions
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.backup.archive import CONSUMERS, END, MAGIC, STATE, encode_entry
from natsfleet.shared.backup.consumers import SavedConsumer
from natsfleet.shared.backup.reader import StreamBounds, open_backup, split_batches
from natsfleet.shared.backup.requests import ImportBatch
from natsfleet.shared.engine.native import S2Session, summarize_entries
from tests.fuzz.keys import NOW_NS, encode
from tests.fuzz.mutations import mutate_binary
from tests.fuzz.parsers import jetstream
from tests.fuzz.parsers.jetstream import STREAM, TIME
from tests.fuzz.runner import Parser
from tests.fuzz.stream_worker import LocalStreams

CONSUMER_STATE: Final = {
    "delivered": {"consumer_seq": 3, "stream_seq": 3},
    "ack_floor": {"consumer_seq": 1, "stream_seq": 1},
    "pending": {"2": {"Sequence": 2, "Timestamp": NOW_NS}},
    "redelivered": {"2": 1},
}
SAVED_CONSUMERS: Final = [
    encode({"config": {"durable_name": "C", **config}, "state": CONSUMER_STATE}) for config in jetstream.CONSUMERS
]
STATE_FILE: Final = bytes((22, 2, 1, 1, 3, 3, 1, 100, 1, 1, 5, 1, 1, 2))
MESSAGES: Final = encode_entry("origin.a", b"one", seq=1, time_ns=NOW_NS) + encode_entry(
    "origin.b", b"two", seq=3, time_ns=NOW_NS, headers=b"NATS/1.0\r\nNats-Stream-Source: B 7 > >\r\n\r\n"
)
# A message of nats-server's file store: length, sequence, time, subject length, subject, payload and checksum.
BLOCK: Final = struct.pack("<IQqH", 34, 1, NOW_NS, 1) + b"aone" + bytes(8)
TAR_FILES: Final = {"msgs/1.blk": BLOCK, "obs/C/meta.inf": b'{"durable_name":"C"}', "obs/C/o.dat": STATE_FILE}


def build_archive(consumer: bytes) -> bytes:
    state = encode_entry(STATE, b'{"first_seq":1,"last_seq":3}')
    return MAGIC + state + encode_entry(f"{CONSUMERS}C", consumer) + MESSAGES + END


def build_tar(files: Mapping[str, bytes], *, form: int = tarfile.USTAR_FORMAT) -> bytes:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=form, pax_headers={"comment": "c"}) as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return file.getvalue().rstrip(b"\0") + bytes(3 * tarfile.BLOCKSIZE)


def repair_tar_checksums(data: bytes) -> bytes:
    blocks = [data[at : at + tarfile.BLOCKSIZE] for at in range(0, len(data), tarfile.BLOCKSIZE)]
    return b"".join(
        block[:148] + b"%06o\0 " % (sum(block[:148] + block[156:]) + 256) + block[156:]
        if block[257:262] == b"ustar"
        else block
        for block in blocks
    )


def read_backup(plain: bytes) -> dict[str, SavedConsumer]:
    backup = open_backup(io.BytesIO(S2Session("s2_fast").compress(plain)), StreamBounds())
    for batch in split_batches(backup.data):
        list(find_source_positions(STREAM, batch.summary))
    encode_entry("", b"", seq=backup.bounds.last_seq)
    return backup.consumers


def use_batch(batch: ImportBatch) -> None:
    summarize_entries(batch.entries)
    msgspec.json.encode(
        [batch.remove, *(build_position_step(name, state).to_command() for name, state in batch.consumers.items())]
    )


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    store = stack.enter_context(closing(LocalStreams("restored")))

    def restore_consumers(consumers: dict[str, SavedConsumer]) -> None:
        store.replace_stream(STREAM)
        with suppress(ApiError):  # The restore fails with this error.
            for phase in plan_restore(consumers, decode_configs(consumers.items()), STREAM, now=TIME):
                for step in (step for steps in phase for step in steps):
                    store.call(step)

    backup = partial(Parser, errors=(ValueError, OSError), use=restore_consumers, gate_cases=200)
    yield backup(
        name="backup_archive",
        seeds=[build_archive(SAVED_CONSUMERS[0])],
        parse=read_backup,
        mutate=mutate_binary,
        weight=2,
    )
    yield backup(
        name="backup_consumer", seeds=SAVED_CONSUMERS, parse=lambda data: read_backup(build_archive(data)), weight=4
    )
    yield backup(
        name="backup_tar",
        seeds=[build_tar(TAR_FILES), build_tar(TAR_FILES, form=tarfile.PAX_FORMAT)],
        parse=lambda data: read_backup(repair_tar_checksums(data)),
        use=repr,
        mutate=mutate_binary,
        weight=3,
    )
    yield backup(
        name="backup_consumer_state",
        seeds=[STATE_FILE],
        parse=lambda data: read_backup(build_tar(TAR_FILES | {"obs/C/o.dat": data})),
        mutate=mutate_binary,
    )
    state = CONSUMER_STATE | {"pending": {2: {"Sequence": 2}}, "redelivered": {2: 1}}
    yield Parser(
        name="import_batch",
        seeds=[msgspec.msgpack.encode({"entries": MESSAGES, "remove": [[1, 2]], "consumers": {"C": state}})],
        parse=partial(decode_packed, kind=ImportBatch),
        errors=(ApiError,),
        use=use_batch,
        mutate=mutate_binary,
    )
