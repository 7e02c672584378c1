"""Carries out the engine's requests to put, get and delete objects. The engine bounds their number, and repeats them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Final

import trio

from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.tiers.cache import Fetch, Part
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
                for request in await self._store.operate(AwaitObjectRequests()):
                    self._start(request, nursery)

    def _start(self, request: ObjectRequest, nursery: trio.Nursery) -> None:
        """Tasks start in any order, so what a `forget` must find or precede is done here."""
        tier = self._tiers.get(request.tier)
        if request.action == "forget_stream":
            for each in self._tiers.values():
                each.cache.forget_each(lambda name: parse_group(name) == request.group)
                nursery.start_soon(each.cache.trim)
        elif request.action == "forget":
            if tier is not None:
                tier.cache.forget(request.name)
                nursery.start_soon(tier.cache.trim)
        elif tier is None:
            self.unknown_tiers[request.tier] = trio.current_time()
            self._finish(request, error=f'the node has no tier "{request.tier}"')
        else:
            stack = ExitStack()
            fetch = stack.enter_context(tier.cache.expect(Part(request.name, request.offset, request.length)))
            nursery.start_soon(self._serve, tier, request, fetch, stack, name="tier request")

    async def _serve(self, tier: Tier, request: ObjectRequest, fetch: Fetch, stack: ExitStack) -> None:
        with stack:
            fetched = None
            with Boundary(
                self._log, "a request to a tier", on_failure=partial(self._finish, request, error=DESCRIPTION)
            ):
                try:
                    fetched = await self._execute(tier, request, fetch.part)
                except StorageError as error:
                    self._finish(request, error=f'the tier "{tier.name}" {_EFFECTS[error.failure]}')
            if fetched is not None:
                with Boundary(self._log, "the cache of a tier"):
                    await tier.cache.keep(fetch, fetched)

    async def _execute(self, tier: Tier, request: ObjectRequest, part: Part) -> bytes | None:
        """Answer a request, unless this raises. Return the bytes that are worth caching."""
        assignment = self._machine.by_group.get(request.group)
        account = assignment.account if assignment else NODE
        if request.action == "get":
            return await self._get(tier, request, part, account=account)
        if request.action == "delete":
            await tier.delete(request.name, account=account, check=self._stamps.check_owner)
            self._finish(request)
        elif obstacle := await self._wait_for_hosts(tier, request.group):
            self._finish(request, error=obstacle)
        else:
            await tier.put(request.name, request.data, account=account, check=self._stamps.check_owner)
            self._finish(request)
            self._on_upload()
        return None

    async def _get(self, tier: Tier, request: ObjectRequest, part: Part, *, account: str) -> bytes | None:
        if request.skips_cache:
            tier.cache.drop(part)
        elif (cached := await tier.cache.read(part)) is not None:
            self._finish(request, data=cached)
            return None
        data = await tier.get_part(part, account=account)
        if data is None:
            self._finish(request, error=f'the tier "{tier.name}" lacks an object', is_missing=True)
            return None
        # The engine takes an answer that is too short for damage.
        self._finish(request, data=data)
        return None if request.skips_cache or len(data) != part.size else data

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
