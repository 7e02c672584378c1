"""The endpoints of the JetStream API. Everything that differs between them is a field of `ApiEndpoint`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers.backups import BackupHandlers
from natsfleet.jetstream_node.api.handlers.cluster import ClusterHandlers
from natsfleet.jetstream_node.api.handlers.consumers import ConsumerHandlers
from natsfleet.jetstream_node.api.handlers.offline_consumers import OfflineConsumerHandlers
from natsfleet.jetstream_node.api.handlers.request import AsyncHandler, Handler, Proposer
from natsfleet.jetstream_node.api.handlers.rescue import RescueHandler
from natsfleet.jetstream_node.api.handlers.responses import (
    ConsumerPage,
    Empty,
    NotReset,
    Paging,
    Purged,
    RestoreStarted,
    StreamPage,
)
from natsfleet.jetstream_node.api.handlers.stream_export import ExportHandler
from natsfleet.jetstream_node.api.handlers.stream_import import ImportHandler
from natsfleet.jetstream_node.api.handlers.stream_plan import PlanHandler
from natsfleet.jetstream_node.api.handlers.streams import StreamHandlers
from natsfleet.shared.config.options.node import BackupGrant
from natsfleet.shared.engine.commands import PauseResult
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import ZERO_TIME


class Handlers(Struct, frozen=True):
    streams: StreamHandlers
    consumers: ConsumerHandlers
    cluster: ClusterHandlers
    backups: BackupHandlers
    plans: PlanHandler
    imports: ImportHandler
    exports: ExportHandler
    rescue: RescueHandler
    offline: OfflineConsumerHandlers


class ApiEndpoint(Struct, frozen=True, eq=False):
    """By default, the meta leader answers a request, and the request counts in the account's statistics."""

    pattern: str
    """The subject after `$JS.API.`."""
    response_type: str
    """The name in the response's `type`, without `_response`."""
    select: Callable[[Handlers], Handler]
    select_proposer: Callable[[Handlers], Proposer] | None = None

    # Who may ask, and who answers.
    is_stream_scoped: bool = False
    """The leader of the stream in the subject answers. The meta leader answers if there is no such stream."""
    is_for_every_node: bool = False
    is_system: bool = False
    """Only the system account may ask."""
    names_account: bool = False
    """The account that the subject names may ask too."""
    is_account_info: bool = False
    """The response has the API statistics. The system account may ask too."""
    backup_grant: BackupGrant = "none"
    """The grant with which the system account may ask on behalf of another account."""
    allows_missing_account: bool = False
    """Under a grant, the request may name an account that has no JetStream yet. It then sees one without streams."""
    needs_cluster: bool = False

    # Queues, locks and leader changes.
    is_info: bool = False
    """The request counts against `info_queue_limit` instead of `request_queue_limit`."""
    is_mutation: bool = False
    """The request modifies a stream or a consumer, and waits for earlier requests that modify the same."""
    is_read: bool = False
    """The request changes nothing, although it is no info request."""
    names_consumer: bool = False
    """The token after the stream's name, if there is one, is the name of a consumer."""
    body_names_consumer: bool = False
    """If the subject names no consumer, the body may."""
    is_idempotent: bool = False
    """The request is executed again if a leadership transfer interrupts it."""
    fails_after_election: bool = False
    """A new leader does not execute it if its predecessor may have got it too,
    because a repetition would affect messages stored in between."""
    engine_read: Literal["", "stream_info", "consumer_info", "message"] = ""
    """The engine may answer later requests by itself (`docs/design/messages.md#the-jetstream-api`)."""

    # Responses.
    is_counted: bool = True
    """If false, only a failed request counts in the statistics and causes an audit advisory."""
    is_silent_if_missing: bool = False
    """There is no response if the stream or the consumer does not exist."""
    offline_error: ErrorCode = ErrorCode.STREAM_OFFLINE
    """The error if all hosts of the stream are offline."""
    select_offline: Callable[[Handlers], AsyncHandler] | None = None
    """The handler with which the meta leader answers in place of that error."""
    error_fields: Struct = Empty()
    """The fields that even an error response has."""

    # Set by `bind`.
    handler: Handler | None = None
    proposer: Proposer | None = None
    is_async: bool = False
    when_offline: ApiEndpoint | None = None

    def bind(self, handlers: Handlers) -> ApiEndpoint:
        """Return the endpoint with its handler."""
        handler = self.select(handlers)
        offline = self.select_offline and replace(self, handler=self.select_offline(handlers), is_async=True)
        proposer, is_async = (
            self.select_proposer and self.select_proposer(handlers),
            inspect.iscoroutinefunction(handler),
        )
        return replace(self, handler=handler, proposer=proposer, is_async=is_async, when_offline=offline)

    @property
    def is_change(self) -> bool:
        """Whether the request belongs to the term that it was sent to."""
        return not (self.is_info or self.is_read or self.is_for_every_node)

    def accepts(self, args: tuple[str, ...]) -> bool:
        """Return whether the tokens after the pattern's literal prefix match its wildcards."""
        return bool(args) if self.pattern[-1] == ">" else len(args) == self.pattern.count("*")

    def consumer_in(self, args: tuple[str, ...]) -> str:
        """Return the name of the consumer in a request's subject, or an empty string."""
        return args[1] if self.names_consumer and len(args) > 1 else ""


_assignment = partial(ApiEndpoint, is_mutation=True)
_move = partial(ApiEndpoint, is_mutation=True, needs_cluster=True)
_stream = partial(ApiEndpoint, is_stream_scoped=True)
_consumer = partial(ApiEndpoint, is_stream_scoped=True, names_consumer=True)
_consumer_create = partial(
    ApiEndpoint,
    is_stream_scoped=True,
    names_consumer=True,
    is_mutation=True,
    is_idempotent=True,
    offline_error=ErrorCode.INSUFFICIENT_RESOURCES,
)
_consumer_page = partial(ApiEndpoint, is_stream_scoped=True, is_info=True, error_fields=ConsumerPage(consumers=[]))
_system = partial(ApiEndpoint, is_system=True, needs_cluster=True)

ENDPOINTS: Final = (
    ApiEndpoint("INFO", "account_info", lambda h: h.streams.account_info, is_account_info=True, is_info=True),
    ApiEndpoint(
        "ACCOUNT.BACKUP", "account_backup", lambda h: h.backups.list_accounts, is_info=True, backup_grant="read"
    ),
    ApiEndpoint(
        "STREAM.PLAN",
        "stream_plan",
        lambda h: h.plans.handle,
        backup_grant="restore",
        allows_missing_account=True,
        is_read=True,
        is_counted=False,
    ),
    ApiEndpoint(
        "STREAM.NAMES",
        "stream_names",
        lambda h: h.streams.names,
        is_info=True,
        backup_grant="read",
        error_fields=StreamPage(streams=None),
    ),
    ApiEndpoint(
        "STREAM.LIST", "stream_list", lambda h: h.streams.list, is_info=True, error_fields=StreamPage(streams=[])
    ),
    _assignment(
        "STREAM.CREATE.*", "stream_create", lambda h: h.streams.create, is_idempotent=True, backup_grant="restore"
    ),
    _assignment(
        "STREAM.UPDATE.*", "stream_update", lambda h: h.streams.update, is_idempotent=True, backup_grant="restore"
    ),
    _assignment("STREAM.DELETE.*", "stream_delete", lambda h: h.streams.delete, backup_grant="restore"),
    _assignment("STREAM.RESTORE.*", "stream_restore", lambda h: h.backups.restore, error_fields=RestoreStarted("")),
    _move("STREAM.PEER.REMOVE.*", "stream_remove_peer", lambda h: h.cluster.remove_peer),
    _move("STREAM.PEER.EVACUATE.*", "stream_evacuate_peer", lambda h: h.cluster.evacuate_peer),
    _move("STREAM.CANCEL_MOVE.*", "stream_cancel_move", lambda h: h.cluster.cancel_move),
    _stream(
        "STREAM.INFO.*",
        "stream_info",
        lambda h: h.streams.info,
        is_info=True,
        backup_grant="read",
        engine_read="stream_info",
        error_fields=Paging(),
    ),
    _stream(
        "STREAM.PURGE.*",
        "stream_purge",
        lambda h: h.streams.purge,
        is_mutation=True,
        fails_after_election=True,
        error_fields=Purged(purged=0),
    ),
    _stream(
        "STREAM.MSG.GET.*",
        "stream_msg_get",
        lambda h: h.streams.get_message,
        is_read=True,
        engine_read="message",
        is_counted=False,
    ),
    _stream("STREAM.MSG.DELETE.*", "stream_msg_delete", lambda h: h.streams.delete_message, is_mutation=True),
    _stream("STREAM.SNAPSHOT.*", "stream_snapshot", lambda h: h.backups.snapshot, is_read=True),
    _stream(
        "STREAM.IMPORT.*",
        "stream_import",
        lambda h: h.imports.handle,
        backup_grant="restore",
        is_mutation=True,
        is_counted=False,
    ),
    _stream(
        "STREAM.EXPORT.*",
        "stream_export",
        lambda h: h.exports.handle,
        backup_grant="read",
        is_read=True,
        is_idempotent=True,
        is_counted=False,
    ),
    _stream(
        "STREAM.LEADER.STEPDOWN.*",
        "stream_leader_stepdown",
        lambda h: h.cluster.step_down,
        needs_cluster=True,
    ),
    _consumer_create(
        "CONSUMER.CREATE.>",
        "consumer_create",
        lambda h: h.consumers.create,
        select_proposer=lambda h: h.consumers.propose_create,
        backup_grant="restore",
        body_names_consumer=True,
    ),
    _consumer_create(
        "CONSUMER.DURABLE.CREATE.*.*",
        "consumer_create",
        lambda h: h.consumers.create_durable,
        select_proposer=lambda h: h.consumers.propose_create_durable,
    ),
    _consumer_page(
        "CONSUMER.NAMES.*",
        "consumer_names",
        lambda h: h.consumers.names,
        backup_grant="restore",
        select_offline=lambda h: h.offline.names,
    ),
    _consumer_page(
        "CONSUMER.LIST.*", "consumer_list", lambda h: h.consumers.list, select_offline=lambda h: h.offline.list
    ),
    _consumer(
        "CONSUMER.INFO.*.*",
        "consumer_info",
        lambda h: h.consumers.info,
        is_info=True,
        engine_read="consumer_info",
        offline_error=ErrorCode.CONSUMER_OFFLINE,
        select_offline=lambda h: h.offline.info,
    ),
    _consumer(
        "CONSUMER.DELETE.*.*",
        "consumer_delete",
        lambda h: h.consumers.delete,
        select_proposer=lambda h: h.consumers.propose_delete,
        backup_grant="restore",
        is_mutation=True,
        select_offline=lambda h: h.offline.delete,
    ),
    _consumer(
        "CONSUMER.PAUSE.*.*",
        "consumer_pause",
        lambda h: h.consumers.pause,
        is_mutation=True,
        error_fields=PauseResult(paused=False, pause_until=ZERO_TIME),
    ),
    _consumer("CONSUMER.UNPIN.*.*", "consumer_unpin", lambda h: h.consumers.unpin, is_mutation=True),
    _consumer(
        "CONSUMER.RESET.*.*",
        "consumer_reset",
        lambda h: h.consumers.reset,
        is_mutation=True,
        is_counted=False,
        is_silent_if_missing=True,
        error_fields=NotReset(),
    ),
    _consumer(
        "CONSUMER.LEADER.STEPDOWN.*.*",
        "consumer_leader_stepdown",
        lambda h: h.cluster.step_down_consumer,
        needs_cluster=True,
    ),
    _consumer(
        "CONSUMER.PEER.REMOVE.*.*",
        "consumer_remove_peer",
        lambda h: h.cluster.replace_consumer_peer,
        needs_cluster=True,
    ),
    _consumer(
        "CONSUMER.PEER.EVACUATE.*.*",
        "consumer_evacuate_peer",
        lambda h: h.cluster.replace_consumer_peer,
        needs_cluster=True,
    ),
    _system("META.LEADER.STEPDOWN", "meta_leader_stepdown", lambda h: h.cluster.step_down_meta),
    _system("META.RESCUE", "meta_rescue", lambda h: h.rescue.rescue, is_for_every_node=True),
    _system("SERVER.REMOVE", "meta_server_remove", lambda h: h.cluster.remove_server),
    _system("SERVER.EVACUATE", "meta_server_evacuate", lambda h: h.cluster.evacuate_server),
    _system("ACCOUNT.PURGE.*", "account_purge", lambda h: h.cluster.purge_account, needs_cluster=False),
    _system("ACCOUNT.STREAM.MOVE.*.*", "stream_update", lambda h: h.cluster.move_account_stream, names_account=True),
    _system(
        "ACCOUNT.STREAM.CANCEL_MOVE.*.*",
        "stream_cancel_move",
        lambda h: h.cluster.cancel_account_move,
        names_account=True,
    ),
)


def list_api_filters() -> list[str]:
    """Return the filters to subscribe to under the API prefix.

    They also cover unknown requests, which must time out instead of failing with "no responders".
    """
    families = dict.fromkeys(each.pattern.split(".")[1] for each in ENDPOINTS if each.pattern.startswith("CONSUMER."))
    return ["*", "STREAM.>", "META.>", "SERVER.>", "ACCOUNT.>", *(f"CONSUMER.{family}.>" for family in families)]
