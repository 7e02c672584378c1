"""Requests about consumers (reference: jetstream 3.1, 3.3, 3.9)."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from services.jetstream_node import advisories
from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.api.request import LIST_PAGE, NAMES_PAGE, Payload, Request, consumer_info, page
from services.jetstream_node.capacity import Capacity
from services.jetstream_node.configs import Config, with_level
from services.jetstream_node.consumers import copying, rules
from services.jetstream_node.consumers.config import CREATE, consumer_config, shown_consumer
from services.jetstream_node.copying.identity import check_identity
from services.jetstream_node.decoding import Struct, is_empty, read, read_optional
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.lifecycle import Lifecycle
from services.jetstream_node.refusals import Refusal, invalid_json
from services.jetstream_node.showing import Showing
from services.jetstream_node.subjects import short_hash
from services.shared.config.options.jetstream import JetStreamLimits, JetStreamOptions
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.shared.wire.times import ZERO_TIME

ACTIONS: Final = ("", "create", "update")
_PAGE: Final = Struct("JSApiConsumersRequest", {"offset": "int"})
_PAUSE: Final = Struct("JSApiConsumerPauseRequest", {"pause_until": "time.Time"})
_UNPIN: Final = Struct("JSApiConsumerUnpinRequest", {"group": "string"})
_RESET: Final = Struct("JSApiConsumerResetRequest", {"seq": "uint64"})


class ConsumerCalls:
    """Judges requests about consumers, and has them carried out."""

    __slots__ = ("_capacity", "_keeping", "_lifecycle", "_showing", "options")

    def __init__(
        self, lifecycle: Lifecycle, keeping: Keeping, *, showing: Showing, capacity: Capacity, options: JetStreamOptions
    ) -> None:
        self._lifecycle = lifecycle
        self._keeping = keeping
        self._showing = showing
        self._capacity = capacity
        self.options = options

    async def create(self, request: Request) -> Payload:
        """Makes a consumer, or changes one. The subject may name it, and its filter."""
        given, action = self._read(request)
        rest = request.words[1:]
        config = given["config"]
        if rest:
            name, subject = rest[0], ".".join(rest[1:])
            if "/" in name or "\\" in name:
                raise Refusal(ErrorCode.CONSUMER_NAME_HAS_SEPARATOR)
            if config["durable_name"] and config["durable_name"] != name:
                raise Refusal(ErrorCode.DURABLE_SUBJECT_MISMATCH)
            if subject and config["filter_subjects"]:
                raise Refusal(ErrorCode.FILTERS_WITH_SUBJECT_API)
            if subject and config["filter_subject"] != subject:
                raise Refusal(ErrorCode.FILTER_SUBJECT_MISMATCH)
            config["name"] = name
        elif config["durable_name"]:
            raise Refusal(ErrorCode.EPHEMERAL_WITH_DURABLE_NAME)
        return await self._create(request, config, action)

    async def create_durable(self, request: Request) -> Payload:
        """The same as it was asked for in earlier times."""
        given, action = self._read(request)
        config = given["config"]
        if not config["durable_name"]:
            raise Refusal(ErrorCode.DURABLE_NAME_REQUIRED)
        if config["durable_name"] != request.words[1]:
            raise Refusal(ErrorCode.DURABLE_SUBJECT_MISMATCH)
        config["name"] = config["durable_name"]
        return await self._create(request, config, action)

    def _read(self, request: Request) -> tuple[dict[str, Any], str]:
        given = read(request.body or b"{}", CREATE, strict=self.options.strict)
        action = given.get("action", "")
        if action not in ACTIONS:
            raise invalid_json(f"unknown consumer action: {quote(action)}")
        if given.get("stream_name", "") != request.words[0]:
            raise Refusal(ErrorCode.STREAM_NAME_MISMATCH)
        return {"config": consumer_config(given.get("config", {}))}, action

    async def _create(self, request: Request, config: Config, action: str) -> Payload:
        account, stream = request.account, request.stream()
        alone = self._showing.around is None
        token = short_hash(f"{stream.name} {request.now_ns}")
        check_identity(stream, config, request.headers)
        config = copying.granted(config, stream=stream.config, token=token)
        config = rules.completed(config, stream=stream.config, limits=self._limits(account), alone=alone)
        name = config["name"] or token
        known = stream.consumers.get(name)
        if known is None:
            if action == "update":
                raise Refusal(ErrorCode.CONSUMER_DOES_NOT_EXIST)
            self._capacity.check_consumer(account, stream, name)
        else:
            if action == "create" and known.config != config:
                raise Refusal(ErrorCode.CONSUMER_EXISTS)
            bound = known.config["deliver_subject"] != config["deliver_subject"] and await self._is_bound(stream, known)
            config = rules.updated(known.config, config, bound=bound)
        if stream.config["retention"] == "workqueue" and not config["direct"]:
            rules.refuse_beside(config, (other for other in stream.consumers_but(name) if not other["direct"]))
        if known is not None and known.config == config and not copying.goes_on(config):
            consumer, view = known, await self._view(stream, name)
        else:
            stream.coming[name] = config
            try:
                view = await self._lifecycle.create_consumer(account, stream, config, name=name, created=request.now)
            finally:
                del stream.coming[name]
            consumer = stream.consumers[name]
        info = await self._info(stream, consumer, view, now=request.now, versions=True)
        if known is None and info.get("cluster", {}).keys() >= {"leader", "replicas"}:
            self._lifecycle.tell(
                account, advisories.about_leader(account.name, stream.name, info["cluster"], consumer=name)
            )
        if known is None and info.get("paused"):
            paused = {"paused": True, "pause_until": config["pause_until"]}
            self._lifecycle.tell(account, advisories.consumer_pause(stream.name, name, paused))
        return info

    def _limits(self, account: Account) -> JetStreamLimits:
        """Those of the server and of the account together."""
        of_server = self.options.limits
        given = (of_server.max_ack_pending, account.limits.max_ack_pending if account.limits else 0)
        return replace(of_server, max_ack_pending=min((limit for limit in given if limit > 0), default=0))

    async def _is_bound(self, stream: Stream, consumer: Consumer) -> bool:
        view = await self._view(stream, consumer.name)
        return bool(view.get("push_bound"))

    async def _view(self, stream: Stream, name: str) -> Payload:
        return await self._keeping.view(stream.group, {"consumer": {"name": name}})

    async def _info(
        self, stream: Stream, consumer: Consumer, view: Payload, *, now: str, versions: bool = False
    ) -> Payload:  # fmt: skip
        config = shown_consumer(consumer.config, versions=versions)
        view |= await self._showing.cluster(stream, consumer)
        return consumer_info(stream, consumer, view, config, now=now)

    async def names(self, request: Request) -> Payload:
        """The names of a stream's consumers."""
        given = read_optional(request.body, _PAGE, strict=self.options.strict)
        about, names = page(sorted(_listed(request.stream())), given.get("offset", 0), limit=NAMES_PAGE)
        return about | {"consumers": names}

    async def list(self, request: Request) -> Payload:
        """A stream's consumers."""
        given = read_optional(request.body, _PAGE, strict=self.options.strict)
        if self._showing.around is not None and request.words[0] not in request.account.streams:
            return page([], 0, limit=LIST_PAGE)[0] | {
                "consumers": []
            }  # several nodes do not say that there is no stream
        stream = request.stream()
        # Another node may lead the stream before the answer is complete: then the books have none of them any more.
        consumers = stream.consumers
        about, names = page(sorted(_listed(stream)), given.get("offset", 0), limit=LIST_PAGE)
        found = await self._keeping.view(stream.group, {"consumers": {}}) if names else {"consumers": []}
        views = {view["name"]: view for view in found["consumers"]}
        shown = [
            await self._info(stream, consumers[name], views[name], now=request.now)
            for name in names
            if name in views and name in consumers
        ]
        return about | {"consumers": shown}

    async def info(self, request: Request) -> Payload:
        """One consumer."""
        if not is_empty(request.body):
            raise Refusal(ErrorCode.EMPTY_REQUEST_EXPECTED)
        stream, consumer = request.consumer()
        view = await self._view(stream, consumer.name)
        return await self._info(stream, consumer, view, now=request.now, versions=True)

    async def delete(self, request: Request) -> Payload:
        """Removes a consumer."""
        if not is_empty(request.body):
            raise Refusal(ErrorCode.EMPTY_REQUEST_EXPECTED)
        stream, consumer = request.consumer()
        await self._lifecycle.delete_consumer(request.account, stream, consumer)
        return {"success": True}

    async def pause(self, request: Request) -> Payload:
        """Delivers nothing until a time, or goes on."""
        given = read_optional(request.body, _PAUSE, strict=self.options.strict)
        stream, consumer = request.consumer()
        answer = await self._keeping.order(stream.group, {"pause": {"name": consumer.name, **given}})
        until = answer["pause_until"].replace(ZERO_TIME, "")
        if until != consumer.config["pause_until"].replace(ZERO_TIME, ""):
            self._lifecycle.tell(request.account, advisories.consumer_pause(stream.name, consumer.name, answer))
        config = consumer.config | {"pause_until": until}
        consumer.config = with_level(config, rules.level_of(config))
        return answer

    async def unpin(self, request: Request) -> Payload:
        """Has another client of a group served."""
        if not request.body:
            raise invalid_json("unexpected end of JSON input")
        group = read(request.body, _UNPIN, strict=False).get("group", "")
        if not group:
            raise invalid_json("consumer group not specified")
        stream, consumer = request.consumer()
        if group not in consumer.config["priority_groups"]:
            raise Refusal(ErrorCode.PRIORITY_GROUP_UNKNOWN)
        await self._keeping.order(stream.group, {"unpin": {"name": consumer.name, "group": group}})
        return {}

    async def reset(self, request: Request) -> Payload:
        """Begins again, behind what was acknowledged or at a message."""
        given = read_optional(request.body, _RESET, strict=False)
        stream, consumer = request.consumer()
        view = await self._keeping.order(stream.group, {"reset": {"name": consumer.name, **given}})
        return await self._info(stream, consumer, view, now=request.now, versions=True)


def _listed(stream: Stream) -> list[str]:
    """Consumers that serve other streams are not shown."""
    return [name for name, consumer in stream.consumers.items() if not consumer.config["direct"]]
