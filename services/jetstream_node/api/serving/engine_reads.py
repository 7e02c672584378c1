"""Leaves stream info, consumer info and message get to the engine once this node has answered one.

Whatever changes such a response must revoke its grant here before the change is acknowledged.

See `docs/design/messages.md#the-jetstream-api`.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.roster import peer_id
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange
from natsfleet.jetstream_node.schema.info import Alternate
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import META, ConfigureReads, GrantReads, InfoTemplate, NamedPeer, RevokeReads

_Fields: TypeAlias = dict[str, msgspec.Raw]

_decode_fields: Final = msgspec.json.Decoder(_Fields).decode
_decode_alternates: Final = msgspec.json.Decoder(list[Alternate]).decode
_STREAM_HEAD: Final = ("type", "total", "offset", "limit", "config", "created")
_STREAM_FIELDS: Final = frozenset({*_STREAM_HEAD, "state", "domain", "cluster", "alternates", "ts"})
_CONSUMER_HEAD: Final = ("type", "stream_name", "name", "created", "config")
_STREAM: Final = ""
"""In place of a consumer name: the stream's own info."""
_SILENCE_NS: Final = 3_000_000_000
"""This long after a node's last announcement, the engine too reports it as offline."""
_EXPIRED_MAX: Final = 64
"""Grants of expired consumers are revoked once they outnumber the stream's consumers by this."""


def build_stream_template(response: bytes) -> InfoTemplate | None:
    """Return the template for a stream info response, or None if only the control plane knows some of its changes.

    That is the case for mirrors, sources and a move in progress. The order of alternates in several clusters depends on
    the client, so they have no template either.
    """
    fields = _decode_fields(response)
    alternates = _decode_alternates(fields["alternates"]) if "alternates" in fields else []
    if not fields.keys() <= _STREAM_FIELDS or len({each.cluster for each in alternates}) > 1:
        return None
    return _build(fields, _STREAM_HEAD, before=_join(fields, ["domain"]), after=_join(fields, ["alternates"]))


def build_consumer_template(response: bytes) -> InfoTemplate | None:
    """Return the template for a consumer info response."""
    return _build(_decode_fields(response), _CONSUMER_HEAD, before="", after="")


def _build(fields: _Fields, head_keys: Iterable[str], *, before: str, after: str) -> InfoTemplate | None:
    """Build a template that has `before` and `after` around the `cluster` field."""
    head = "{" + _join(fields, head_keys)[1:]
    cluster = _decode_fields(fields["cluster"]) if "cluster" in fields else {}
    if "desired" in cluster:
        return None
    if cluster.pop("replicas", None) is None:
        return InfoTemplate(head=head, middle=before + _join(fields, ["cluster"]), has_replicas=False, tail=after)
    middle = f'{before},"cluster":{{{_join(cluster, cluster)[1:]},"replicas":'
    return InfoTemplate(head=head, middle=middle, has_replicas=True, tail="}" + after)


def _join(fields: _Fields, keys: Iterable[str]) -> str:
    """Return those of the fields that are present, each after a comma."""
    return "".join(f',"{key}":{str(fields[key], "utf-8")}' for key in keys if key in fields)


class _StreamKey(Struct, frozen=True):
    account: str
    stream: str


class _StreamGrants(Struct):
    """What the engine has for a stream. `pending` are the reads that will be granted unless revoked meanwhile."""

    account: Account
    stream: Stream
    name: str
    """The stream's name at the time, which the activation of a replacement changes."""
    is_granted: bool = False
    described: set[str] = set()
    pending: dict[str, ApiCall] = {}


class EngineReads:
    """Grants and revokes the engine's right to answer reads."""

    def __init__(
        self,
        worker: StreamWorker,
        accounts: Mapping[int, Account],
        leaders: LeaderTracker,
        nodes: Membership,
        settings: NodeSettings,
    ) -> None:
        self._worker = worker
        self._accounts = accounts
        self._leaders = leaders
        self._nodes = nodes
        self._settings = settings
        self._by_group: dict[int, _StreamGrants] = {}
        self._groups: dict[_StreamKey, int] = {}
        self.revoke_all()

    def collect_counts(self) -> None:
        """Add the requests that the engine has answered to the accounts' statistics."""
        for account, count in self._worker.take_api_counts().items():
            self._accounts[account].requests += count

    # Granting.

    def before_request(self, call: ApiCall) -> None:
        """Note a request that this node is about to execute as the serving leader of its stream."""
        read = call.endpoint.engine_read
        if not read or self._nodes.conflict:
            return
        stream = call.account.streams.get(call.args[0])
        if stream is None or (read == "stream_info" and call.event.payload not in (b"", b"{}")):
            return
        if read != "message" and self._has_lost_host(stream):
            return
        grants = self._by_group.get(stream.group)
        if grants is None:
            grants = self._by_group[stream.group] = _StreamGrants(call.account, stream, stream.name)
            self._groups[_StreamKey(call.account.name, stream.name)] = stream.group
        name = call.endpoint.consumer_in(call.args)
        if not (grants.is_granted if read == "message" else name in grants.described):
            grants.pending.setdefault(name, call)

    def _has_lost_host(self, stream: Stream) -> bool:
        """Return whether a host has left, which the engine does not know yet."""
        return any(self._nodes.has_left_within(host, _SILENCE_NS) for host in stream.assignment.hosts)

    def after_request(self, call: ApiCall, success: bytes | None) -> None:
        """Follow up on an executed request, before its response is sent. `success` is that response, unless it failed."""
        stream = call.account.streams.get(call.args[0]) if call.endpoint.is_stream_scoped else None
        grants = None if stream is None else self._by_group.get(stream.group)
        if grants is None:
            return
        name = call.endpoint.consumer_in(call.args)
        if call.endpoint.is_mutation and call.endpoint.names_consumer:
            # A request that locks the whole stream may have changed any consumer.
            for each in [call.lock_scope] if call.lock_scope else {*grants.described, *grants.pending} - {_STREAM}:
                self._revoke_consumer(grants, each)
        elif grants.pending.get(name) is call:
            del grants.pending[name]
            if success is not None and call.endpoint.engine_read == "message":
                self._grant(grants, _STREAM, None)
            elif success is not None:
                grants.described.add(name)
                self._grant(grants, name, build_consumer_template(success) if name else build_stream_template(success))

    def _grant(self, grants: _StreamGrants, consumer: str, template: InfoTemplate | None) -> None:
        account, stream = grants.account, grants.stream
        followers = () if grants.is_granted else set(stream.assignment.hosts) - {self._leaders.local_id}
        names = {node: self._nodes.name_of(node) for node in followers}
        peers = [NamedPeer(node=node, name=name, peer=peer_id(name)) for node, name in names.items()]
        grant = GrantReads(
            account=account.number,
            account_name=account.name,
            stream=stream.name,
            group=stream.group,
            term=self._leaders.term(stream.group),
            peers=sorted(peers, key=lambda peer: peer.name),
            consumer=consumer,
            template=template,
        )
        self._worker.operate(grant)
        grants.is_granted = True
        if len(grants.described) > 2 * len(stream.consumers) + _EXPIRED_MAX:
            for name in grants.described - stream.consumers.keys() - {_STREAM}:
                self._revoke_consumer(grants, name)

    # Revoking.

    def _revoke_consumer(self, grants: _StreamGrants, name: str) -> None:
        grants.pending.pop(name, None)
        if name in grants.described:
            grants.described.remove(name)
            revoke = RevokeReads(account=grants.account.number, stream=grants.name, consumer=name)
            self._worker.operate(revoke)

    def revoke(self, group: int) -> None:
        """Revoke the grants for a stream and its consumers."""
        grants = self._by_group.pop(group, None)
        if grants is None:
            return
        self._groups.pop(_StreamKey(grants.account.name, grants.name), None)
        if grants.is_granted:
            revoke = RevokeReads(account=grants.account.number, stream=grants.name, consumer="")
            self._worker.operate(revoke)

    def on_assignment_change(self, change: AssignmentChange) -> None:
        """Revoke the grants for a changed stream, and for the stream that lists it as a mirror."""
        for assignment in filter(None, (change.before, change.after)):
            self.revoke(assignment.group)
            if (mirror := assignment.config.mirror) is not None:
                origin = self._groups.get(_StreamKey(assignment.account, mirror.name))
                if origin is not None:
                    self.revoke(origin)

    def on_leader_change(self, group: int) -> None:
        """Revoke a group's grants. `META` also stands for a node that has gone offline, which their replicas must show."""
        self.revoke(group)
        for each, grants in list(self._by_group.items()) if group == META else ():
            if self._has_lost_host(grants.stream):
                self.revoke(each)

    def revoke_all(self) -> None:
        """Revoke every grant, and apply the current settings."""
        self._by_group.clear()
        self._groups.clear()
        settings, options = self._settings, self._settings.options
        configure = ConfigureReads(
            server=settings.name,
            domain=settings.domain,
            seed=random.getrandbits(63),
            info_limit=options.info_queue_limit or options.request_queue_limit,
            request_limit=options.request_queue_limit,
        )
        self._worker.operate(configure)
