"""Requests about streams and their messages (reference: jetstream 1.4, 2, 4.1)."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import IO, Any, Final

from services.jetstream_node.accounts import Account, Stream
from services.jetstream_node.api.request import LIST_PAGE, NAMES_PAGE, Payload, Request, page
from services.jetstream_node.assigning import Assigning
from services.jetstream_node.backup.backup_loop import Backups
from services.jetstream_node.backup.consumers import restoring_orders
from services.jetstream_node.capacity import Capacity
from services.jetstream_node.colleagues_loop import Colleagues
from services.jetstream_node.configs import Config
from services.jetstream_node.decoding import Struct, is_empty, read, read_optional
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.showing import Showing
from services.jetstream_node.streams import rules
from services.jetstream_node.streams.config import REQUEST, shown_stream, stream_config
from services.jetstream_node.subjects import is_too_long
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import compact

_PAGE: Final = {"offset": "int", "subject": "string"}
_NAMES: Final = Struct("JSApiStreamNamesRequest", _PAGE)
_LIST: Final = Struct("JSApiStreamListRequest", _PAGE)
_INFO: Final = Struct(
    "JSApiStreamInfoRequest", {"offset": "int", "deleted_details": "bool", "subjects_filter": "string"}
)  # fmt: skip
_PURGE: Final = Struct("JSApiStreamPurgeRequest", {"seq": "uint64", "filter": "string", "keep": "uint64"})
_DELETE_MESSAGE: Final = Struct("JSApiMsgDeleteRequest", {"seq": "uint64", "no_erase": "bool"})
_GET_MESSAGE: Final = Struct(
    "JSApiMsgGetRequest",
    {
        "seq": "uint64", "last_by_subj": "string", "next_by_subj": "string", "batch": "int", "max_bytes": "int",
        "start_time": "time.Time", "multi_last": "map[string]string", "up_to_seq": "uint64", "up_to_time": "time.Time",
        "no_hdr": "bool",
    },
)  # fmt: skip
_SNAPSHOT: Final = Struct(
    "JSApiStreamSnapshotRequest",
    {"deliver_subject": "string", "no_consumers": "bool", "chunk_size": "int", "window_size": "int", "jsck": "bool"},
)  # fmt: skip
_RESTORE: Final = Struct("JSApiStreamRestoreRequest", {"config": REQUEST, "state": "any"})
_NOT_TOGETHER: Final = (
    {"seq", "last_by_subj"}, {"seq", "start_time"}, {"start_time", "last_by_subj"}, {"last_by_subj", "next_by_subj"},
)  # fmt: skip


class StreamCalls:
    """Judges requests about streams, and has them carried out. Changes of the list are judged one after another: `turns`."""

    __slots__ = ("_assigning", "_backups", "_capacity", "_colleagues", "_keeping", "_showing", "_turns", "options")

    def __init__(
        self,
        keeping: Keeping,
        assigning: Assigning,
        colleagues: Colleagues,
        *,
        showing: Showing,
        capacity: Capacity,
        backups: Backups,
        turns: AbstractAsyncContextManager[Any],
        options: JetStreamOptions,
    ) -> None:
        self._keeping = keeping
        self._assigning = assigning
        self._colleagues = colleagues
        self._showing = showing
        self._capacity = capacity
        self._backups = backups
        self._turns = turns
        self.options = options

    # Streams.

    async def create(self, request: Request) -> Payload:
        """Makes a stream; one that is there already may be asked for again with the same words."""
        config = self._read_config(request, or_empty=True)
        account = request.account
        if config["sealed"]:
            raise Refusal(ErrorCode.STREAM_CONFIG_INVALID, "stream configuration for create can not be sealed")
        async with self._turns:
            known = account.streams.get(config["name"])
            if known is not None and known.config != config:
                raise Refusal(ErrorCode.STREAM_NAME_IN_USE)
            if known is None:
                rules.refuse_overlap(config, account.rivals(config))
                self._capacity.check_stream(account, config)
                made = await self._assigning.create(account, config, created=request.now)
        if known is not None:
            shown = await self._assigning.shown(known, now=request.now, versions=True)
        else:
            shown = await self._assigning.created(account, made, now=request.now, versions=True)
        return shown | {"did_create": True}

    def _read_config(self, request: Request, *, or_empty: bool) -> Config:
        name = request.words[0]
        if "/" in name or "\\" in name:
            raise Refusal(ErrorCode.STREAM_NAME_HAS_SEPARATOR)
        if or_empty and not request.body:
            raise Refusal(ErrorCode.STREAM_NAME_MISMATCH)
        given = read(request.body or b"{}", REQUEST, strict=self.options.strict)
        pedantic = given.pop("pedantic", False)
        if given.get("name", "") != name and (or_empty or given.get("name")):
            raise Refusal(ErrorCode.STREAM_NAME_MISMATCH)
        config = self._completed(stream_config(given), pedantic=pedantic)
        mirror = config["mirror"] or {}
        origin = request.account.streams.get(mirror.get("name", ""))
        if origin is not None and not mirror.get("external"):
            config["mirror_direct"] = origin.config["allow_direct"]
        return config

    def _completed(self, config: Config, *, pedantic: bool = False) -> Config:
        alone = self._showing.around is None
        return rules.completed(config, limits=self.options.limits, pedantic=pedantic, alone=alone)

    async def update(self, request: Request) -> Payload:
        """Gives a stream another configuration, as a whole."""
        config = self._read_config(request, or_empty=False)
        async with self._turns:
            account, stream = request.account, request.stream()
            config = rules.updated(stream.config, config)
            rules.refuse_overlap(config, (other.config for other in account.streams.values() if other is not stream))
            self._capacity.check_stream(account, config, instead_of=stream)
            if config["consumer_limits"]:
                found = await self._colleagues.of_leader(stream.group, {"consumers": {}})
                _refuse_tighter_limits(found["configs"], config)
            peers = self._move(stream, config)
            await self._assigning.update(account, stream, config, now=request.now, peers=peers)
        return await self._assigning.shown(stream, now=request.now, versions=True)

    def _move(self, stream: Stream, config: Config) -> tuple[int, ...] | None:
        """Where a stream goes when it is to have other replicas, or another place; None when it stays."""
        scales = config["num_replicas"] != stream.config["num_replicas"]
        moves = config["placement"] != stream.config["placement"]
        if not scales and not moves:
            return None
        if scales and moves:
            raise Refusal(ErrorCode.MOVE_AND_SCALE)
        if stream.row.origin is not None:
            is_move = stream.row.origin.config.get("placement") != stream.row.config.get("placement")
            raise Refusal(ErrorCode.MOVE_IN_PROGRESS if is_move else ErrorCode.RECONFIGURATION_IN_PROGRESS)
        if not self._assigning.has_majority(stream):
            raise Refusal(ErrorCode.STREAM_OFFLINE)
        return self._assigning.place(config, kept=stream.row.peers)

    async def delete(self, request: Request) -> Payload:
        """Removes a stream."""
        if not is_empty(request.body):
            raise Refusal(ErrorCode.EMPTY_REQUEST_EXPECTED)
        async with self._turns:
            await self._assigning.delete(request.account, request.stream())
        return {"success": True}

    async def names(self, request: Request) -> Payload:
        """The names of the streams, or of those that a subject reaches."""
        given = read_optional(request.body, _NAMES, strict=self.options.strict)
        found = [stream.name for stream in _matching(request.account, given)]
        about, names = page(found, given.get("offset", 0), limit=NAMES_PAGE)
        return about | {"streams": names or None}

    async def list(self, request: Request) -> Payload:
        """The streams, or those that a subject reaches. Those that nobody answers for are named as missing."""
        given = read_optional(request.body, _LIST, strict=self.options.strict)
        about, streams = page(_matching(request.account, given), given.get("offset", 0), limit=LIST_PAGE)
        describe = {"describe": {"now": request.now, "versions": False}}
        found = await self._colleagues.of_leaders([stream.group for stream in streams], describe)
        missing = [stream.name for stream in streams if stream.group not in found]
        shown = [found.get(stream.group) or self._showing.absent(stream, now=request.now) for stream in streams]
        return about | {"streams": shown} | ({"missing": missing} if missing else {})

    async def info(self, request: Request) -> Payload:
        """One stream, with subjects or deleted messages where they are asked for."""
        given = read_optional(request.body, _INFO, strict=self.options.strict)
        stream = request.stream()
        view = await self._keeping.view(stream.group, {"info": given})
        about = {name: view.get(name, 0) for name in ("total", "offset", "limit")}
        info = await self._showing.stream(stream, now=request.now, versions=True, view=view)
        ts = info.pop("ts")
        return about | info | self._showing.leader() | self._showing.alternates(request.account, stream) | {"ts": ts}

    # Messages.

    async def purge(self, request: Request) -> Payload:
        """Removes messages: all, up to one, of some subjects, all but the newest."""
        given = read_optional(request.body, _PURGE, strict=self.options.strict)
        stream = request.stream()
        if given.get("seq") and given.get("keep"):
            raise Refusal(ErrorCode.BAD_REQUEST)
        if stream.config["sealed"]:
            raise Refusal(ErrorCode.STREAM_SEALED)
        if stream.config["deny_purge"]:
            raise Refusal(ErrorCode.PURGE_DENIED)
        answer = await self._keeping.order(stream.group, {"purge": given})
        return {"success": True, "purged": answer["purged"]}

    async def get_message(self, request: Request) -> Payload:
        """One message, by its number or by its subject."""
        stream = request.stream()
        given = read(request.body, _GET_MESSAGE, strict=self.options.strict) if request.body else {}
        wanted = {name for name, value in given.items() if value and name != "no_hdr"}
        several = wanted & {"batch", "max_bytes", "multi_last", "up_to_seq", "up_to_time"}
        if not wanted or several or any(both <= wanted for both in _NOT_TOGETHER):
            raise Refusal(ErrorCode.BAD_REQUEST)
        view = await self._keeping.view(stream.group, {"message": given})
        return {"message": view["message"]}

    async def delete_message(self, request: Request) -> Payload:
        """Removes one message."""
        if not request.body:
            raise Refusal(ErrorCode.BAD_REQUEST)
        given = read(request.body, _DELETE_MESSAGE, strict=self.options.strict)
        stream = request.stream()
        if stream.config["sealed"]:
            raise Refusal(ErrorCode.STREAM_SEALED)
        if stream.config["deny_delete"]:
            raise Refusal(ErrorCode.MESSAGE_DELETE_FAILED, "message delete not permitted")
        try:
            await self._keeping.order(stream.group, {"delete_message": given})
        except Refusal as refusal:
            refusal.is_error = False
            raise
        return {"success": True}

    async def snapshot(self, request: Request) -> Payload:
        """A backup, which is sent after the answer."""
        stream = request.stream()
        if not request.body:
            raise Refusal(ErrorCode.BAD_REQUEST)
        given = read(request.body, _SNAPSHOT, strict=self.options.strict)
        deliver = given.get("deliver_subject", "")
        if not is_valid_subject(deliver) or has_wildcard(deliver) or is_too_long(deliver):
            raise Refusal(ErrorCode.SNAPSHOT_SUBJECT_INVALID)
        piece_bytes = min(max(given.get("chunk_size") or 128 << 10, 1 << 10), 1 << 20)
        window_bytes = min(max(given.get("window_size") or 8 << 20, piece_bytes), 32 << 20)
        state = (await self._keeping.view(stream.group, {"info": {}}))["state"]
        self._backups.send(
            request.account, stream, state, deliver=deliver, piece_bytes=piece_bytes, window_bytes=window_bytes,
            consumers=not given.get("no_consumers"),
        )  # fmt: skip
        return {"config": shown_stream(stream.config), "state": state}

    async def restore(self, request: Request) -> Payload:
        """The way back: where the backup is to be sent."""
        if not request.body:
            raise Refusal(ErrorCode.BAD_REQUEST)
        given = read(request.body, _RESTORE, strict=self.options.strict)
        config = stream_config(given.get("config", {}))
        if config["name"] != request.words[0]:
            raise Refusal(ErrorCode.STREAM_NAME_MISMATCH)
        account = request.account
        if config["name"] in account.streams:
            raise Refusal(ErrorCode.RESTORE_NAME_IN_USE)
        config = self._completed(config)
        rules.refuse_overlap(config, account.rivals(config))
        self._capacity.check_stream(account, config)

        async def fill(spool: IO[bytes]) -> bytes:
            return await self._fill(account, config, spool, state=given.get("state"), now=request.now)

        return {"deliver_subject": self._backups.receive(account, config["name"], fill)}

    async def _fill(self, account: Account, config: Config, spool: IO[bytes], *, state: object, now: str) -> bytes:
        """Makes a stream of a backup that has come; the answer to its last piece."""
        try:
            stream = await self._assigning.create(account, config, created=now, filling=self._backups.start)
            try:
                await self._put(stream, spool, state=state, now=now)
                await self._assigning.filled(account, stream)
            except Refusal:
                await self._assigning.delete(account, stream)
                raise
            answer = await self._assigning.created(account, stream, now=now, versions=False)
        except Refusal as refusal:
            answer = {"error": refusal.members()}
        return compact({"type": "io.nats.jetstream.api.v1.stream_create_response", **answer})

    async def _put(self, stream: Stream, spool: IO[bytes], *, state: object, now: str) -> None:
        """Puts messages and consumers of a backup into a stream, wherever it is led."""

        async def store(entries: bytes) -> None:
            await self._colleagues.of_leader(stream.group, {"restore": {}}, data=entries)

        for order in restoring_orders(await self._backups.fill(store, spool, state), now=now):
            await self._colleagues.of_leader(stream.group, {"order": order})


def _matching(account: Account, given: dict[str, Any]) -> list[Stream]:
    """The streams by name, or those that may hold messages of a subject."""
    streams = [account.streams[name] for name in sorted(account.streams)]
    subject = given.get("subject")
    if not subject:
        return streams
    return [stream for stream in streams if any(overlap(subject, own) for own in stream.config["subjects"])]


def _refuse_tighter_limits(consumers: dict[str, Config], config: Config) -> None:
    """Limits for consumers cannot go below what some have."""
    limits = config["consumer_limits"]
    most, longest_ns = limits.get("max_ack_pending", 0), limits.get("inactive_threshold", 0)
    violated = [
        name
        for name, consumer in sorted(consumers.items())
        if (0 < most < consumer["max_ack_pending"]) or (0 < longest_ns < consumer["inactive_threshold"])
    ]
    if violated:
        raise Refusal(ErrorCode.STREAM_UPDATE_FAILED, f"change to limits violates consumers: {', '.join(violated)}")
