"""Carries out the engine's requests to put, get and delete objects. The engine bounds their number, and repeats them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.tiers.cache import Part
from natsfleet.jetstream_node.tiers.downloads import Get, answer_gets, group_adjacent
from natsfleet.jetstream_node.tiers.ownership import parse_group
from natsfleet.jetstream_node.tiers.stamps import StampKeeper
from natsfleet.jetstream_node.tiers.tier import NODE, Tier
from natsfleet.shared.engine.operations import AwaitObjectRequests, FinishObjectRequest, ObjectRequest
from natsfleet.shared.object_storage.storage import Failure, StorageError
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger

AGREEMENT_WAIT_S: Final = 5.0
"""How long a put waits for the stream's other hosts to read the tier's stamp."""
AGREEMENT_POLL_S: Final = 0.1
_EFFECTS: Final[dict[Failure, str]] = {
    "lasting": "refuses the request",
    "passing": "has failed",
    "throttled": "throttles requests",
    "unreachable": "does not answer",
}
"""Clients see these texts, so they leave out the tier's location. The log and the tier's problem have the details."""


class ObjectMover:
    """Answers each request exactly once. `on_upload` follows each put that has succeeded.

    `unknown_tiers` has the last time at which the engine has asked for each tier that this node lacks.
    """

    def __init__(
        self,
        tiers: Mapping[str, Tier],
        store: WorkerClient,
        machine: MetaStateMachine,
        stamps: StampKeeper,
        log: Logger,
        *,
        on_upload: Callable[[], None],
    ) -> None:
        self._tiers = tiers
        self._store = store
        self._machine = machine
        self._stamps = stamps
        self._log = log
        self._on_upload = on_upload
        self.unknown_tiers: Final[dict[str, float]] = {}

    async def run(self) -> None:
        """Serve requests until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._start(await self._store.operate(AwaitObjectRequests()), nursery)

    def _start(self, requests: Iterable[ObjectRequest], nursery: trio.Nursery) -> None:
        """Tasks start in any order, so what a `forget` must find or precede is done here."""
        gets = list[Get]()
        for request in requests:
            tier = self._tiers.get(request.tier)
            if request.action == "forget_stream":
                self._forget_stream(request.group, nursery)
            elif request.action == "forget":
                if tier is not None:
                    tier.cache.forget(request.name)
                    nursery.start_soon(tier.cache.trim)
            elif tier is None:
                self.unknown_tiers[request.tier] = trio.current_time()
                self._finish(request, error=f'the node has no tier "{request.tier}"')
            elif request.action == "get":
                gets.append(Get(request, tier.cache.expect(Part(request.name, request.offset, request.length))))
            else:
                nursery.start_soon(self._serve_change, tier, request, name="tier request")
        for group in group_adjacent(gets):
            nursery.start_soon(self._serve_gets, self._tiers[group[0].request.tier], group, name="tier request")

    def _forget_stream(self, group: int, nursery: trio.Nursery) -> None:
        for tier in self._tiers.values():
            tier.cache.forget_each(lambda name: parse_group(name) == group)
            nursery.start_soon(tier.cache.trim)

    async def _serve_gets(self, tier: Tier, gets: list[Get]) -> None:
        unanswered = {get.request.id: get.request for get in gets}

        def answer(request: ObjectRequest, data: bytes | None) -> None:
            del unanswered[request.id]
            if data is None:
                self._finish(request, error=f'the tier "{tier.name}" lacks an object', is_missing=True)
            else:
                self._finish(request, data=data)

        with self._report_failure(tier, unanswered.values()):
            await answer_gets(tier, gets, account=self._find_account(gets[0].request), answer=answer)
        for get in gets:
            tier.cache.end_fetch(get.fetch)

    async def _serve_change(self, tier: Tier, request: ObjectRequest) -> None:
        with self._report_failure(tier, [request]):
            account = self._find_account(request)
            if request.action == "delete":
                await tier.delete(request.name, account=account, check=self._stamps.check_owner)
                self._finish(request)
            elif obstacle := await self._wait_for_hosts(tier, request.group):
                self._finish(request, error=obstacle)
            else:
                await tier.put(request.name, request.data, account=account, check=self._stamps.check_owner)
                self._finish(request)
                self._on_upload()

    @contextmanager
    def _report_failure(self, tier: Tier, unanswered: Iterable[ObjectRequest]) -> Iterator[None]:
        """If the block raises an exception, answer the requests that are in `unanswered` then."""

        def fail(error: str) -> None:
            for request in unanswered:
                self._finish(request, error=error)

        with Boundary(self._log, "a request to a tier", on_failure=partial(fail, DESCRIPTION)):
            try:
                yield
            except StorageError as error:
                fail(f'the tier "{tier.name}" {_EFFECTS[error.failure]}')

    def _find_account(self, request: ObjectRequest) -> str:
        assignment = self._machine.by_group.get(request.group)
        return assignment.account if assignment else NODE

    async def _wait_for_hosts(self, tier: Tier, group: int) -> str:
        """Return why the stream must not upload, or an empty string."""
        deadline = trio.current_time() + AGREEMENT_WAIT_S
        while (assignment := self._machine.by_group.get(group)) is not None:
            obstacle = self._stamps.find_obstacle(tier.name, assignment.hosts)
            if not obstacle or trio.current_time() >= deadline:
                return obstacle
            await trio.sleep(AGREEMENT_POLL_S)
        return "the stream has been deleted"

    def _finish(self, request: ObjectRequest, *, data: bytes = b"", error: str = "", is_missing: bool = False) -> None:
        self._store.operate_nowait(FinishObjectRequest(id=request.id, data=data, error=error, is_missing=is_missing))
