"""Operations that copy messages: sources, mirrors, snapshots, restores, exports and imports."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from functools import partial
from typing import IO

import msgspec

from bench.kit.api_client import API_PREFIX
from bench.shapes.answers import WrongAnswerError, decode_answer, expect
from bench.shapes.connection import Fields, encode_fields, encode_publish
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.shapes import STREAM
from bench.shapes.stream import PAYLOAD
from natsfleet.shared.backup.requests import Fragment, ImportBatch, Piece
from natsfleet.shared.wire.jetstream_values import STAGED_KEY

_COPY = "COPY"
_CHUNK_BYTES = 512 * 1024


def _create_copy(trial: Trial, settings: Fields) -> None:
    trial.connection.call(f"STREAM.CREATE.{_COPY}", {"name": _COPY, "num_replicas": trial.stream.replicas, **settings})


def _follow(trial: Trial, settings: Fields, messages: int) -> None:
    def action() -> None:
        _create_copy(trial, settings)
        trial.connection.poll(f"STREAM.INFO.{_COPY}", lambda info: info.state.messages == messages)

    # The origin's consumer outlives the copy, so these operations count as large.
    trial.once(action)


def _source(trial: Trial) -> None:
    selection = trial.shape.select("prefix", 0)
    sources = [{"name": STREAM, "filter_subject": selection.filter}]
    _follow(trial, {"sources": sources}, trial.shape.count_messages(selection))


def _mirror(trial: Trial) -> None:
    start = trial.shape.messages - trial.shape.tenth + 1
    _follow(trial, {"mirror": {"name": STREAM, "opt_start_seq": start}}, trial.shape.tenth)


def _download(trial: Trial, archive: IO[bytes]) -> bytes:
    """Write a snapshot to `archive`, and return the request that restores it."""
    connection, started = trial.connection, b""
    connection.ask(f"{API_PREFIX}STREAM.SNAPSHOT.{STREAM}", encode_fields({"deliver_subject": connection.listen()}))
    is_complete = False
    while not (started and is_complete):
        message = connection.receive()
        if message.subject == connection.reply:
            expect("messages", message.answer().state.messages, trial.shape.messages)
            started = message.payload
        elif message.payload:
            archive.write(message.payload)
            if message.reply:
                connection.send(encode_publish(message.reply))
        else:
            expect("status of the last chunk", message.status[:3] or "204", "204")
            is_complete = True
    expect("the snapshot has data", archive.tell() > 0, True)
    return msgspec.json.encode(msgspec.json.decode(started, type=_Restore))


class _Restore(msgspec.Struct, frozen=True):
    config: msgspec.Raw
    state: msgspec.Raw


def _snapshot(trial: Trial) -> None:
    with tempfile.TemporaryFile(dir=trial.nodes.deployment.directory) as archive:
        trial.once(lambda: _download(trial, archive))


def _restore(trial: Trial) -> None:
    connection = trial.connection
    with tempfile.TemporaryFile(dir=trial.nodes.deployment.directory) as archive:
        request = _download(trial, archive)
        archive.seek(0)
        trial.stream.delete()

        def action() -> None:
            subject = connection.request(f"{API_PREFIX}STREAM.RESTORE.{STREAM}", request).answer().deliver_subject
            while chunk := archive.read(_CHUNK_BYTES):
                if (response := connection.request(subject, chunk)).payload or response.status:
                    raise WrongAnswerError(f"a chunk was refused: {response.status} {response.payload!r}")
            connection.request(subject).answer()
            expect("messages", trial.stream.wait_replicated().state.messages, trial.shape.messages)

        trial.once(action)


def _export_pages(trial: Trial, view: str, first: int = 1) -> Iterator[bytes]:
    """Yield the pages of a view from the sequence `first` on."""
    while first:
        page, piece = b"", None
        while piece is None or len(page) < piece.total:
            request = {"view": view, "first": first, "token": piece.token if piece else 0, "offset": len(page)}
            response = trial.connection.request(f"{API_PREFIX}STREAM.EXPORT.{STREAM}", encode_fields(request))
            if response.status or response.payload.startswith(b"{"):
                response.answer()
            piece = msgspec.msgpack.decode(response.payload, type=Piece)
            page += piece.data
        yield page
        first = piece.next_seq


def _export_consumers(trial: Trial) -> None:
    def action(_: int) -> None:
        (page,) = _export_pages(trial, "consumers")
        answer = decode_answer(page)
        expect("consumers", answer.state.consumer_count, trial.shape.consumers)

    trial.repeat(action)


def _export_sequences(trial: Trial) -> None:
    trial.repeat(lambda _: expect("the page has data", all([*_export_pages(trial, "sequences")]), True))


def _export_messages(trial: Trial) -> None:
    def action() -> None:
        size = sum(map(len, _export_pages(trial, "messages")))
        expect("the pages hold every payload", size > trial.shape.messages * len(PAYLOAD), True)

    trial.once(action)


def _import(trial: Trial) -> None:
    batches = [msgspec.msgpack.encode(ImportBatch(entries=page)) for page in _export_pages(trial, "messages")]
    _create_copy(trial, {"metadata": {STAGED_KEY: "1"}})
    trial.stream.wait_replicated(_COPY)

    def action() -> None:
        for batch in batches:
            for offset in range(0, len(batch), _CHUNK_BYTES):
                fragment = Fragment(offset, len(batch), batch[offset : offset + _CHUNK_BYTES])
                trial.connection.request(
                    f"{API_PREFIX}STREAM.IMPORT.{_COPY}", msgspec.msgpack.encode(fragment)
                ).answer()

    trial.once(action)
    expect("messages", trial.connection.call(f"STREAM.INFO.{_COPY}").state.messages, trial.shape.messages)
    trial.stream.delete(_COPY)


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module."""
    large, own = partial(Operation, effect=Effect.LARGE), partial(Operation, effect=Effect.NONE, is_ours_only=True)
    yield Operation("snapshot", _snapshot, Effect.NONE, endpoints=("STREAM.SNAPSHOT.*",))
    yield own("export-consumers", _export_consumers)
    yield own("export-sequences", _export_sequences)
    yield own("export-messages", _export_messages, endpoints=("STREAM.EXPORT.*",))
    yield own("import", _import, endpoints=("STREAM.IMPORT.*",))
    yield large("create-source", _source, endpoints=("STREAM.CREATE.*",))
    yield large("create-mirror", _mirror)
    yield large("restore", _restore, endpoints=("STREAM.RESTORE.*",))
