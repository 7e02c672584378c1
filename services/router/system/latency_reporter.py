"""Publishes service latency metrics, and merges the halves that two servers measure of one request.

The responder's server sends its half to `$SYS.LATENCY.M2.<hash>`, taking the hash from the reply subject. The
requester's server publishes the metric.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import trio
from msgspec import Struct, json
from msgspec.structs import replace

from natsfleet.router.connections.client_details import encode_client_info
from natsfleet.router.connections.metadata import client_from_metadata, decode_metadata
from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.router.system.service_latency import STATUS_OK, Measurement, encode_metric
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.events import LatencySampled, Outcome, RemoteRequestAnswered, Responder
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import parse_json

SUBJECT_PREFIX: Final = "$SYS.LATENCY.M2."
WAIT_S: Final = 1.0
"""How long a half waits for the other. A leafnode with a system account of its own never sends one."""
WAITING_MAX: Final = 16_384
_STATUSES: Final[Mapping[Outcome, int]] = {
    "responded": STATUS_OK,
    "no_reply": 400,
    "requester_gone": 408,
    "no_responders": 503,
    "timed_out": 504,
}


class _ResponderHalf(Struct, kw_only=True):
    status: int = STATUS_OK
    responder: dict[str, object]
    service: int = 0
    total: int = 0


class _RemoteLatency(Struct, kw_only=True):
    """The message on `$SYS.LATENCY.M2`. `req_id` is the request's reply subject."""

    account: str
    req_id: str
    m2: _ResponderHalf


class _RequestKey(NamedTuple):
    account: str
    reply: str


class _RequesterHalf(Struct, frozen=True, kw_only=True):
    event: LatencySampled
    measurement: Measurement
    completed_ns: int


class _Waiting(NamedTuple):
    deadline_s: float
    half: _RequesterHalf | _ResponderHalf


class LatencyReporter:
    """`peers` is None without a system account. `new_id` generates metric IDs."""

    def __init__(
        self,
        system_client: SystemClient,
        peers: PeerRequests | None,
        *,
        numbers: AccountNumbers,
        nursery: trio.Nursery,
        server_name: str,
        new_id: Callable[[], str],
        log: Logger,
    ) -> None:
        self._log = log
        self._system_client = system_client
        self._peers = peers
        self._numbers = numbers
        self._nursery = nursery
        self._server_name = server_name
        self._new_id = new_id
        self._waiting: dict[_RequestKey, _Waiting] = {}
        self._is_expiring = False
        self._is_listening = False

    def listen(self) -> None:
        """Receive other servers' halves from now on."""
        if self._peers is not None and not self._is_listening:
            self._is_listening = True
            self._peers.subscribe(SUBJECT_PREFIX + short_hash(self._server_name), self._on_remote_half)

    def on_sampled(self, event: LatencySampled) -> None:
        """Handle the end of a tracked request that entered at this router."""
        sample, responder = event.sample, event.responder
        measurement = Measurement(
            status=_STATUSES[event.outcome],
            requestor=sample.requestor,
            requestor_rtt_ns=sample.rtt_ns,
            header=sample.header,
            elapsed_ns=event.elapsed_ns,
            responder=self._encode_responder(responder) if responder else b"",
            responder_rtt_ns=responder.rtt_ns if responder else 0,
        )
        half = _RequesterHalf(event=event, measurement=measurement, completed_ns=time.time_ns())
        if event.outcome == "responded" and responder is None and self._is_listening:
            self._match(_RequestKey(self._numbers.name(event.account), sample.reply.decode(errors="replace")), half)
        else:
            self._publish(half)

    def on_answered(self, event: RemoteRequestAnswered) -> None:
        """Send the half of a request from another server that a local client has answered."""
        requester_hash, responder = event.reply.split(b".")[-2], self._encode_responder(event.responder)
        if self._peers is None or not responder or not requester_hash.isalnum():
            return
        service_ns = max(event.elapsed_ns - event.responder.rtt_ns, 0)
        half = _ResponderHalf(responder=parse_json(responder), service=service_ns, total=event.elapsed_ns)
        account, reply = self._numbers.name(event.account), event.reply.decode(errors="replace")
        body = json.encode(_RemoteLatency(account=account, req_id=reply, m2=half))
        self._peers.send(SUBJECT_PREFIX + requester_hash.decode(), body, reply="")

    def _on_remote_half(self, payload: bytes) -> None:
        if self._peers is not None and (message := self._peers.decode(payload, _RemoteLatency)) is not None:
            reply = message.req_id[max(message.req_id.find("_R_."), 0) :]  # without a gateway prefix
            self._match(_RequestKey(message.account, reply), message.m2)

    def _match(self, key: _RequestKey, half: _RequesterHalf | _ResponderHalf) -> None:
        waiting = self._waiting.get(key)
        match half, None if waiting is None else waiting.half:
            case (_RequesterHalf() as local, _ResponderHalf() as remote) | (
                _ResponderHalf() as remote,
                _RequesterHalf() as local,
            ):
                del self._waiting[key]
                self._publish(replace(local, measurement=_merge(local.measurement, remote)))
            case _, None:
                self._waiting[key] = _Waiting(trio.current_time() + WAIT_S, half)
                if len(self._waiting) > WAITING_MAX:
                    self._give_up(next(iter(self._waiting)))
                if not self._is_expiring:
                    self._is_expiring = True
                    self._nursery.start_soon(self._expire, name="service latency")

    async def _expire(self) -> None:
        while self._waiting:
            await trio.sleep(WAIT_S / 2)
            now_s = trio.current_time()
            for key in [key for key, waiting in self._waiting.items() if waiting.deadline_s <= now_s]:
                self._give_up(key)
        self._is_expiring = False

    def _give_up(self, key: _RequestKey) -> None:
        if isinstance(half := self._waiting.pop(key).half, _RequesterHalf):
            self._publish(half)

    def _publish(self, half: _RequesterHalf) -> None:
        with Boundary(self._log, "a service latency report"):
            body = encode_metric(half.measurement, metric_id=self._new_id(), now_ns=half.completed_ns)
            self._system_client.publish_report(account=half.event.account, subject=half.event.sample.results, body=body)

    def _encode_responder(self, responder: Responder) -> bytes:
        if not responder.metadata:
            return b""
        metadata = decode_metadata(responder.metadata)
        before, after_account, after_rtt = encode_client_info(
            client_from_metadata(responder.cid, metadata), user=metadata.user, server_name=self._server_name
        )
        rtt = b',"rtt":%d' % responder.rtt_ns if responder.rtt_ns else b""
        return b'{%b"acc":%b%b%b%b}' % (before, encode_json(metadata.account), after_account, rtt, after_rtt)


def _merge(measurement: Measurement, remote: _ResponderHalf) -> Measurement:
    """Attribute the time that did not pass at the responder's server to the system."""
    rtt_ns = remote.responder.get("rtt")
    return replace(
        measurement,
        responder=json.encode(remote.responder),
        responder_rtt_ns=rtt_ns if isinstance(rtt_ns, int) else 0,
        system_ns=max(measurement.elapsed_ns - remote.total, 0),
    )
