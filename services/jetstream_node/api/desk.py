"""Finds who answers a request about streams, and puts the answer into its envelope (reference: jetstream 1.1, 1.2)."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeAlias

from msgspec import Struct

from services.jetstream_node.accounts import Account, limits_shown
from services.jetstream_node.api.calls import BY_META, BY_STREAM, CLUSTERED, OF_SYSTEM, REFUSED
from services.jetstream_node.api.cluster_calls import ClusterCalls
from services.jetstream_node.api.consumer_calls import ConsumerCalls
from services.jetstream_node.api.import_call import ImportCall
from services.jetstream_node.api.request import Payload, Request
from services.jetstream_node.api.rescue_call import RescueCall
from services.jetstream_node.api.stream_calls import StreamCalls
from services.jetstream_node.colleagues_loop import Colleagues
from services.jetstream_node.configs import API_LEVEL
from services.jetstream_node.copying.identity import told_identity
from services.jetstream_node.refusals import Refusal
from services.shared.config.options.accounts import AccountJetStream
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import compact

Handler: TypeAlias = Callable[[Request], Awaitable[Payload]]

_TYPE: Final = "io.nats.jetstream.api.v1"
_SYSTEM_RESPONSE: Final = "system_response"
_LEVEL: Final = re.compile(rb"(?im)^nats-required-api-level: *([^\r\n]*?) *\r?$")
_PAGING: Final = {"total": 0, "offset": 0, "limit": 0}
_IN_REFUSALS: Final[Mapping[str, Payload]] = {
    "stream_info_response": _PAGING,
    "stream_names_response": {**_PAGING, "streams": None},
    "stream_list_response": {**_PAGING, "streams": None},
    "consumer_names_response": {**_PAGING, "consumers": []},
    "consumer_list_response": {**_PAGING, "consumers": []},
    "stream_purge_response": {"purged": 0},
    "consumer_pause_response": {"paused": False, "pause_until": "0001-01-01T00:00:00Z"},
    "stream_restore_response": {"deliver_subject": ""},
}
"""Members that answers have even when they say no."""

_SILENT: Final = ("CONSUMER.RESET.*.*",)
"""What is not answered where the consumer is missing."""
_WITH_IDENTITY: Final = ("CONSUMER.CREATE.>", "CONSUMER.DURABLE.CREATE.*.*", "CONSUMER.RESET.*.*")
"""What servers ask that copy a stream."""
_UNCOUNTED: Final = ("STREAM.MSG.GET.*", "CONSUMER.RESET.*.*", "STREAM.IMPORT.*")
"""What is counted only where it is refused."""
CHANGES: Final = (
    "STREAM.CREATE", "STREAM.UPDATE", "STREAM.DELETE", "STREAM.PURGE", "STREAM.MSG.DELETE", "STREAM.RESTORE",
    "STREAM.PEER", "STREAM.CANCEL_MOVE", "STREAM.IMPORT",
    "CONSUMER.CREATE", "CONSUMER.DURABLE", "CONSUMER.DELETE", "CONSUMER.PAUSE", "CONSUMER.UNPIN", "CONSUMER.RESET",
)  # fmt: skip
"""How requests begin that change a stream: for each stream they are carried out one after another."""


class Call(Struct, frozen=True):
    """A request that can be made. Without a `handler` it takes several nodes."""

    pattern: str
    answer: str
    handler: Handler | None = None

    @property
    def is_about_stream(self) -> bool:
        """Whether the leader of the stream answers that the subject names first."""
        return self.pattern in BY_STREAM

    @property
    def changes(self) -> bool:
        """Whether it changes a stream."""
        return self.pattern.startswith(CHANGES)

    @property
    def may_come_twice(self) -> bool:
        """Whether it does the same when it is carried out again."""
        return self.pattern.startswith(("STREAM.CREATE", "STREAM.UPDATE", "CONSUMER.CREATE", "CONSUMER.DURABLE"))

    def part(self, words: tuple[str, ...]) -> str:
        """The consumer that it changes; empty where it may change more of the stream."""
        return words[1] if self.pattern.startswith("CONSUMER.") and len(words) > 1 else ""


class Answer(Struct, frozen=True, kw_only=True):
    """What goes back. `counted`: it shows in the figures and in the audit; `err_code`: why it is a refusal."""

    body: bytes
    headers: bytes = b""
    counted: bool = True
    err_code: int = 0


class Desk:
    """Answers requests of all accounts. `alone`: there is no other node."""

    __slots__ = ("_alone", "_calls", "_colleagues", "_domain")

    def __init__(
        self, streams: StreamCalls, consumers: ConsumerCalls, cluster: ClusterCalls, *, colleagues: Colleagues,
        rescue: RescueCall, imports: ImportCall, domain: str, alone: bool,
    ) -> None:  # fmt: skip
        self._colleagues = colleagues
        self._domain = domain
        self._alone = alone
        handlers: Mapping[str, Handler] = {
            "INFO": self._info,
            "STREAM.CREATE.*": streams.create,
            "STREAM.UPDATE.*": streams.update,
            "STREAM.NAMES": streams.names,
            "STREAM.LIST": streams.list,
            "STREAM.INFO.*": streams.info,
            "STREAM.DELETE.*": streams.delete,
            "STREAM.PURGE.*": streams.purge,
            "STREAM.MSG.GET.*": streams.get_message,
            "STREAM.MSG.DELETE.*": streams.delete_message,
            "STREAM.SNAPSHOT.*": streams.snapshot,
            "STREAM.RESTORE.*": streams.restore,
            "STREAM.IMPORT.*": imports.handle,
            "CONSUMER.CREATE.>": consumers.create,
            "CONSUMER.DURABLE.CREATE.*.*": consumers.create_durable,
            "CONSUMER.NAMES.*": consumers.names,
            "CONSUMER.LIST.*": consumers.list,
            "CONSUMER.INFO.*.*": consumers.info,
            "CONSUMER.DELETE.*.*": consumers.delete,
            "CONSUMER.PAUSE.*.*": consumers.pause,
            "CONSUMER.UNPIN.*.*": consumers.unpin,
            "CONSUMER.RESET.*.*": consumers.reset,
            "STREAM.LEADER.STEPDOWN.*": cluster.step_down,
            "STREAM.PEER.REMOVE.*": cluster.replace_peer,
            "STREAM.PEER.EVACUATE.*": cluster.replace_peer,
            "STREAM.CANCEL_MOVE.*": cluster.cancel_move,
            "CONSUMER.LEADER.STEPDOWN.*.*": cluster.step_down_of_consumer,
            "META.LEADER.STEPDOWN": cluster.step_down_of_all,
            "META.RESCUE": rescue.rescue,
            "SERVER.REMOVE": cluster.remove_server,
            "SERVER.EVACUATE": cluster.evacuate_server,
            "ACCOUNT.PURGE.*": cluster.purge_account,
        }
        able = {pattern: handler for pattern, handler in handlers.items() if not (alone and pattern in CLUSTERED)}
        known = {**BY_META, **BY_STREAM, **OF_SYSTEM, **REFUSED}
        self._calls = {head(pattern): Call(pattern, answer, able.get(pattern)) for pattern, answer in known.items()}

    def find(self, tokens: list[str]) -> tuple[Call, tuple[str, ...]] | None:
        """The call that a subject behind the prefix asks for, and the parts that it leaves open."""
        for length in range(min(len(tokens), 3), 0, -1):
            call = self._calls.get(".".join(tokens[:length]))
            if call is None:
                continue
            rest = tokens[length:]
            open_parts = call.pattern.split(".")[length:]
            fits = len(rest) >= 1 if open_parts == [">"] else len(rest) == len(open_parts)
            return (call, tuple(rest)) if fits else None
        return None

    async def answer(
        self, account: Account, tokens: list[str], *, headers: bytes, body: bytes, now_ns: int
    ) -> Answer | None:
        """The answer to a request, or None where there is none."""
        found = self.find(tokens)
        if found is None:
            return None
        call, words = found
        if call.pattern in OF_SYSTEM:
            if not account.is_system or call.handler is None:
                return None
        elif account.is_system and call.pattern != "INFO":
            return Answer(body=_envelope(_SYSTEM_RESPONSE, {"error": Refusal(ErrorCode.NOT_ENABLED_FOR_ACCOUNT).members()}))
        try:
            _check_level(headers)
            if account.limits is None and call.pattern not in OF_SYSTEM:
                raise Refusal(ErrorCode.NOT_ENABLED_FOR_ACCOUNT)
            if call.handler is None:
                raise Refusal(ErrorCode.CLUSTER_REQUIRED)
            request = Request(account=account, words=words, body=body, now_ns=now_ns, headers=headers)
            payload = await call.handler(request)
        except Refusal as refusal:
            if call.pattern in _SILENT and refusal.err_code in (ErrorCode.CONSUMER_NOT_FOUND, ErrorCode.STREAM_NOT_FOUND):
                return None
            return self.refuse(account, call, refusal)
        counted = call.pattern not in _UNCOUNTED
        account.requests += counted
        return Answer(body=_envelope(call.answer, payload), headers=_headers(call, request, payload), counted=counted)

    def refuse(self, account: Account, call: Call, refusal: Refusal) -> Answer:
        """The answer to a request that is refused."""
        account.requests += 1
        account.errors += refusal.is_error
        more = _IN_REFUSALS.get(call.answer, {})
        return Answer(body=_envelope(call.answer, {"error": refusal.members(), **more}), err_code=refusal.err_code)

    async def _info(self, request: Request) -> Payload:
        """What an account has, and may have."""
        account = request.account
        used, consumers = {"memory": 0, "file": 0}, 0
        streams = {stream.group: stream for stream in account.streams.values()}
        for group, usage in (await self._colleagues.of_leaders(list(streams), {"usage": {}})).items():
            used[streams[group].config["storage"]] += usage["bytes"] * len(streams[group].row.peers)
            consumers += usage["consumers"]
        return {
            "memory": used["memory"],
            "storage": used["file"],
            "reserved_memory": account.reserved("memory"),
            "reserved_storage": account.reserved("file"),
            "streams": len(account.streams),
            "consumers": consumers,
            "limits": limits_shown(account.limits or AccountJetStream()),
            **({"domain": self._domain} if self._domain else {}),
            "api": {"level": API_LEVEL, "total": account.requests, "errors": account.errors},
        }


def head(pattern: str) -> str:
    """The part of a pattern before its first wildcard."""
    return ".".join(token for token in pattern.split(".") if token not in ("*", ">"))


def wanted_patterns() -> list[str]:
    """What is listened to below the prefix: all that may be asked, and what nobody answers but others must not refuse."""
    families = dict.fromkeys(
        ".".join(pattern.split(".")[:2]) for pattern in (*BY_STREAM, *REFUSED) if pattern.startswith("CONSUMER.")
    )
    return ["*", "STREAM.>", "META.>", "SERVER.>", "ACCOUNT.>", *(f"{family}.>" for family in families)]


def _envelope(answer: str, payload: dict[str, Any]) -> bytes:
    return compact({"type": f"{_TYPE}.{answer}", **payload})


def _headers(call: Call, request: Request, payload: Payload) -> bytes:
    """The header block of an answer: servers that copy a stream are told which one it is."""
    config = payload["config"] if call.pattern in _WITH_IDENTITY else {}
    stream = request.account.streams.get(request.words[0]) if config.get("direct") or config.get("sourcing") else None
    return told_identity(stream) if stream is not None else b""


def _check_level(headers: bytes) -> None:
    """A client may want a server that can more than this one."""
    wanted = _LEVEL.search(headers) if headers else None
    if wanted is not None and not (wanted[1].isdigit() and int(wanted[1]) <= API_LEVEL):
        raise Refusal(ErrorCode.API_LEVEL_REQUIRED)
