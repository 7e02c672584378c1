"""Handlers for the `STREAM.*` API."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import IO, Any, Final

from services.jetstream_node.api.assignments import StreamAssigner
from services.jetstream_node.api.request import LIST_PAGE, NAMES_PAGE, Payload, Request, paginate
from services.jetstream_node.backup.consumers import build_restore_commands
from services.jetstream_node.backup.transfer import BackupTransfers
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.rpc.peer_rpc import PeerRpc
from services.jetstream_node.schema.config import Config
from services.jetstream_node.schema.decoding import Struct, decode, decode_optional, is_empty
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams import validation
from services.jetstream_node.streams.capacity import Capacity
from services.jetstream_node.streams.config import REQUEST, build_stream_config, render_stream_config
from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.subjects import is_too_long
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import encode_json

_PAGE: Final = {"offset": "int", "subject": "string"}
_NAMES: Final = Struct("JSApiStreamNamesRequest", _PAGE)
_LIST: Final = Struct("JSApiStreamListRequest", _PAGE)
_INFO: Final = Struct(
    "JSApiStreamInfoRequest", {"offset": "int", "deleted_details": "bool", "subjects_filter": "string"}
)
_PURGE: Final = Struct("JSApiStreamPurgeRequest", {"seq": "uint64", "filter": "string", "keep": "uint64"})
_DELETE_MESSAGE: Final = Struct("JSApiMsgDeleteRequest", {"seq": "uint64", "no_erase": "bool"})
_GET_MESSAGE: Final = Struct(
    "JSApiMsgGetRequest",
    {
        "seq": "uint64",
        "last_by_subj": "string",
        "next_by_subj": "string",
        "batch": "int",
        "max_bytes": "int",
        "start_time": "time.Time",
        "multi_last": "map[string]string",
        "up_to_seq": "uint64",
        "up_to_time": "time.Time",
        "no_hdr": "bool",
    },
)
_SNAPSHOT: Final = Struct(
    "JSApiStreamSnapshotRequest",
    {"deliver_subject": "string", "no_consumers": "bool", "chunk_size": "int", "window_size": "int", "jsck": "bool"},
)
_RESTORE: Final = Struct("JSApiStreamRestoreRequest", {"config": REQUEST, "state": "any"})
_MUTUALLY_EXCLUSIVE: Final = (
    {"seq", "last_by_subj"},
    {"seq", "start_time"},
    {"start_time", "last_by_subj"},
    {"last_by_subj", "next_by_subj"},
)


class StreamHandlers:
    """Validates and executes stream requests. `meta_lock` serializes changes to the meta state."""

    __slots__ = ("_assigner", "_backups", "_capacity", "_info_builder", "_meta_lock", "_rpc", "_store", "options")

    def __init__(
        self,
        store: StreamStore,
        assigner: StreamAssigner,
        rpc: PeerRpc,
        *,
        info_builder: InfoBuilder,
        capacity: Capacity,
        backups: BackupTransfers,
        meta_lock: AbstractAsyncContextManager[Any],
        options: JetStreamOptions,
    ) -> None:
        self._store = store
        self._assigner = assigner
        self._rpc = rpc
        self._info_builder = info_builder
        self._capacity = capacity
        self._backups = backups
        self._meta_lock = meta_lock
        self.options = options

    # Streams.

    async def create(self, request: Request) -> Payload:
        """Create a stream. Repeating the request with an identical configuration succeeds."""
        config = self._parse_config(request, is_create=True)
        account = request.account
        if config["sealed"]:
            raise ApiError(ErrorCode.STREAM_CONFIG_INVALID, "stream configuration for create can not be sealed")
        async with self._meta_lock:
            existing = account.streams.get(config["name"])
            if existing is not None and existing.config != config:
                raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
            if existing is None:
                validation.check_subject_overlap(config, account.overlap_candidates(config))
                self._capacity.check_stream(account, config)
                stream = await self._assigner.create(account, config, created=request.now)
        if existing is not None:
            info = await self._assigner.fetch_info(existing, now=request.now, versions=True)
        else:
            info = await self._assigner.finish_create(account, stream, now=request.now, versions=True)
        return info | {"did_create": True}

    def _parse_config(self, request: Request, *, is_create: bool) -> Config:
        name = request.args[0]
        if "/" in name or "\\" in name:
            raise ApiError(ErrorCode.STREAM_NAME_HAS_SEPARATOR)
        if is_create and not request.body:
            raise ApiError(ErrorCode.STREAM_NAME_MISMATCH)
        params = decode(request.body or b"{}", REQUEST, strict=self.options.strict)
        pedantic = params.pop("pedantic", False)
        if params.get("name", "") != name and (is_create or params.get("name")):
            raise ApiError(ErrorCode.STREAM_NAME_MISMATCH)
        config = self._normalize(build_stream_config(params), pedantic=pedantic)
        mirror = config["mirror"] or {}
        origin = request.account.streams.get(mirror.get("name", ""))
        if origin is not None and not mirror.get("external"):
            config["mirror_direct"] = origin.config["allow_direct"]
        return config

    def _normalize(self, config: Config, *, pedantic: bool = False) -> Config:
        standalone = self._info_builder.context is None
        return validation.normalize_config(config, limits=self.options.limits, pedantic=pedantic, standalone=standalone)

    async def update(self, request: Request) -> Payload:
        """Replace a stream's configuration."""
        config = self._parse_config(request, is_create=False)
        async with self._meta_lock:
            account, stream = request.account, request.stream()
            config = validation.validate_update(stream.config, config)
            validation.check_subject_overlap(
                config, (other.config for other in account.streams.values() if other is not stream)
            )
            self._capacity.check_stream(account, config, replacing=stream)
            if config["consumer_limits"]:
                results = await self._rpc.call_leader(stream.group, {"consumers": {}})
                _check_consumer_limits(results["configs"], config)
            peers = self._plan_move(stream, config)
            await self._assigner.update(account, stream, config, now=request.now, peers=peers)
        return await self._assigner.fetch_info(stream, now=request.now, versions=True)

    def _plan_move(self, stream: Stream, config: Config) -> tuple[int, ...] | None:
        """Return the new peers if the replica count or placement changed, otherwise None."""
        scales = config["num_replicas"] != stream.config["num_replicas"]
        moves = config["placement"] != stream.config["placement"]
        if not scales and not moves:
            return None
        if scales and moves:
            raise ApiError(ErrorCode.MOVE_AND_SCALE)
        if stream.assignment.origin is not None:
            is_move = stream.assignment.origin.config.get("placement") != stream.assignment.config.get("placement")
            raise ApiError(ErrorCode.MOVE_IN_PROGRESS if is_move else ErrorCode.RECONFIGURATION_IN_PROGRESS)
        if not self._assigner.has_quorum(stream):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        return self._assigner.place(config, current_peers=stream.assignment.peers)

    async def delete(self, request: Request) -> Payload:
        """Delete a stream."""
        if not is_empty(request.body):
            raise ApiError(ErrorCode.EMPTY_REQUEST_EXPECTED)
        async with self._meta_lock:
            await self._assigner.delete(request.account, request.stream())
        return {"success": True}

    async def names(self, request: Request) -> Payload:
        """Return a page of stream names, optionally filtered by subject."""
        params = decode_optional(request.body, _NAMES, strict=self.options.strict)
        results = [stream.name for stream in _filter_streams(request.account, params)]
        paging, names = paginate(results, params.get("offset", 0), limit=NAMES_PAGE)
        return paging | {"streams": names or None}

    async def list(self, request: Request) -> Payload:
        """Return a page of stream info, optionally filtered by subject.

        `missing` lists streams whose leader did not respond.
        """
        params = decode_optional(request.body, _LIST, strict=self.options.strict)
        paging, streams = paginate(_filter_streams(request.account, params), params.get("offset", 0), limit=LIST_PAGE)
        describe = {"describe": {"now": request.now, "versions": False}}
        results = await self._rpc.call_leaders([stream.group for stream in streams], describe)
        missing = [stream.name for stream in streams if stream.group not in results]
        infos = [
            results.get(stream.group) or self._info_builder.offline_info(stream, now=request.now) for stream in streams
        ]
        return paging | {"streams": infos} | ({"missing": missing} if missing else {})

    async def info(self, request: Request) -> Payload:
        """Return stream info, with subject counts and deleted sequences if requested."""
        params = decode_optional(request.body, _INFO, strict=self.options.strict)
        stream = request.stream()
        view = await self._store.query(stream.group, {"info": params})
        paging = {name: view.get(name, 0) for name in ("total", "offset", "limit")}
        info = await self._info_builder.stream_info(stream, now=request.now, versions=True, view=view)
        ts = info.pop("ts")
        return (
            paging
            | info
            | self._info_builder.standalone_cluster_info()
            | self._info_builder.alternates(request.account, stream)
            | {"ts": ts}
        )

    # Messages.

    async def purge(self, request: Request) -> Payload:
        """Purge messages, optionally limited by sequence, subject filter or a number of messages to keep."""
        params = decode_optional(request.body, _PURGE, strict=self.options.strict)
        stream = request.stream()
        if params.get("seq") and params.get("keep"):
            raise ApiError(ErrorCode.BAD_REQUEST)
        if stream.config["sealed"]:
            raise ApiError(ErrorCode.STREAM_SEALED)
        if stream.config["deny_purge"]:
            raise ApiError(ErrorCode.PURGE_DENIED)
        response = await self._store.execute(stream.group, {"purge": params})
        return {"success": True, "purged": response["purged"]}

    async def get_message(self, request: Request) -> Payload:
        """Look up one message by sequence, subject or time."""
        stream = request.stream()
        params = decode(request.body, _GET_MESSAGE, strict=self.options.strict) if request.body else {}
        selectors = {name for name, value in params.items() if value and name != "no_hdr"}
        batch_options = selectors & {"batch", "max_bytes", "multi_last", "up_to_seq", "up_to_time"}
        if not selectors or batch_options or any(pair <= selectors for pair in _MUTUALLY_EXCLUSIVE):
            raise ApiError(ErrorCode.BAD_REQUEST)
        view = await self._store.query(stream.group, {"message": params})
        return {"message": view["message"]}

    async def delete_message(self, request: Request) -> Payload:
        """Delete one message."""
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, _DELETE_MESSAGE, strict=self.options.strict)
        stream = request.stream()
        if stream.config["sealed"]:
            raise ApiError(ErrorCode.STREAM_SEALED)
        if stream.config["deny_delete"]:
            raise ApiError(ErrorCode.MESSAGE_DELETE_FAILED, "message delete not permitted")
        try:
            await self._store.execute(stream.group, {"delete_message": params})
        except ApiError as error:
            error.is_error = False
            raise
        return {"success": True}

    async def snapshot(self, request: Request) -> Payload:
        """Start a backup. Its chunks are sent after the response."""
        stream = request.stream()
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, _SNAPSHOT, strict=self.options.strict)
        deliver = params.get("deliver_subject", "")
        if not is_valid_subject(deliver) or has_wildcard(deliver) or is_too_long(deliver):
            raise ApiError(ErrorCode.SNAPSHOT_SUBJECT_INVALID)
        chunk_bytes = min(max(params.get("chunk_size") or 128 << 10, 1 << 10), 1 << 20)
        window_bytes = min(max(params.get("window_size") or 8 << 20, chunk_bytes), 32 << 20)
        state = (await self._store.query(stream.group, {"info": {}}))["state"]
        self._backups.send(
            request.account,
            stream,
            state,
            deliver=deliver,
            chunk_bytes=chunk_bytes,
            window_bytes=window_bytes,
            consumers=not params.get("no_consumers"),
        )
        return {"config": render_stream_config(stream.config), "state": state}

    async def restore(self, request: Request) -> Payload:
        """Start a restore and return the subject to which the client uploads the backup."""
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, _RESTORE, strict=self.options.strict)
        config = build_stream_config(params.get("config", {}))
        if config["name"] != request.args[0]:
            raise ApiError(ErrorCode.STREAM_NAME_MISMATCH)
        account = request.account
        if config["name"] in account.streams:
            raise ApiError(ErrorCode.RESTORE_NAME_IN_USE)
        config = self._normalize(config)
        validation.check_subject_overlap(config, account.overlap_candidates(config))
        self._capacity.check_stream(account, config)

        async def on_received(spool: IO[bytes]) -> bytes:
            return await self._restore_stream(account, config, spool, state=params.get("state"), now=request.now)

        return {"deliver_subject": self._backups.receive(account, config["name"], on_received)}

    async def _restore_stream(
        self, account: Account, config: Config, spool: IO[bytes], *, state: object, now: str
    ) -> bytes:
        """Create a stream from an uploaded backup and return the response to the final chunk."""
        try:
            stream = await self._assigner.create(account, config, created=now, restoring=self._backups.incarnation)
            try:
                await self._load_backup(stream, spool, state=state, now=now)
                await self._assigner.finish_restore(account, stream)
            except ApiError:
                await self._assigner.delete(account, stream)
                raise
            response = await self._assigner.finish_create(account, stream, now=now, versions=False)
        except ApiError as error:
            response = {"error": error.to_json()}
        return encode_json({"type": "io.nats.jetstream.api.v1.stream_create_response", **response})

    async def _load_backup(self, stream: Stream, spool: IO[bytes], *, state: object, now: str) -> None:
        """Send the messages and consumers of a backup to the stream's leader."""

        async def store(entries: bytes) -> None:
            await self._rpc.call_leader(stream.group, {"restore": {}}, data=entries)

        for command in build_restore_commands(await self._backups.load(store, spool, state), now=now):
            await self._rpc.call_leader(stream.group, {"order": command})


def _filter_streams(account: Account, params: dict[str, Any]) -> list[Stream]:
    """Return the account's streams sorted by name, applying the request's subject filter if it has one."""
    streams = [account.streams[name] for name in sorted(account.streams)]
    subject = params.get("subject")
    if not subject:
        return streams
    return [
        stream
        for stream in streams
        if any(overlap(subject, stream_subject) for stream_subject in stream.config["subjects"])
    ]


def _check_consumer_limits(consumers: dict[str, Config], config: Config) -> None:
    """Reject new `consumer_limits` that an existing consumer would exceed."""
    limits = config["consumer_limits"]
    max_ack_pending, max_inactive_ns = limits.get("max_ack_pending", 0), limits.get("inactive_threshold", 0)
    violated = [
        name
        for name, consumer in sorted(consumers.items())
        if (0 < max_ack_pending < consumer["max_ack_pending"]) or (0 < max_inactive_ns < consumer["inactive_threshold"])
    ]
    if violated:
        raise ApiError(ErrorCode.STREAM_UPDATE_FAILED, f"change to limits violates consumers: {', '.join(violated)}")
