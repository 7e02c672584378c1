"""Lets the engine keep requests from this control plane while another node answers them (ADR-0039)."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.jetstream_node.api.serving.api_call import ApiCall
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.shared.engine.native import StreamWorker
from services.shared.engine.operations import META

LEASE_NS: Final = 60_000_000_000
META_LEADER_LEASE_NS: Final = 250_000_000
"""The meta leader must answer for a stream whose hosts are offline, which no event reports if they fall silent."""


class _Lease(Struct, frozen=True):
    account: int
    stream: str


class RequestParking:
    """Gives the engine leases to park requests. Any change of a leader or an assignment must `release` them."""

    def __init__(self, worker: StreamWorker, leaders: LeaderTracker) -> None:
        self._worker = worker
        self._leaders = leaders
        self._recent: set[_Lease] = set()
        self._is_active = False

    def park_like(self, call: ApiCall) -> None:
        """Park the requests that have the same responder as this one, which is another node."""
        name, for_ns = "", LEASE_NS
        if call.endpoint.is_stream_scoped:
            stream = call.account.streams.get(call.args[0])
            if stream is None:
                return
            name = stream.name
            if self._leaders.is_leader(META) and self._leaders.local_id not in stream.assignment.hosts:
                for_ns = META_LEADER_LEASE_NS
        elif not call.endpoint.is_info:
            return
        if (lease := _Lease(call.account.number, name)) not in self._recent:
            self._recent.add(lease)
            self._is_active = True
            self._worker.park_api_requests(lease.account, lease.stream, for_ns=for_ns)

    def after_events(self) -> None:
        """Allow leases to be sent again. The engine ends them by itself when a node may have failed."""
        self._recent.clear()

    def release(self) -> None:
        """End all leases. The engine delivers the parked requests with `PARKED_TAG`."""
        if self._is_active:
            self._is_active = False
            self._recent.clear()
            self._worker.release_api_requests()
