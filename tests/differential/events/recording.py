"""Runs one case on one kind of server, with a client in every waiting state."""

from __future__ import annotations

import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from tests.differential.events.cases import Case
from tests.differential.events.clients import MARKER, NatsRecorder, Recorder
from tests.differential.events.site import RECOVERY_S, STREAM, Site
from tests.differential.events.states import STATES, State
from tests.differential.events.transcripts import Kind, Transcript, describe_status
from tests.differential.jetstream.targets import TMPFS
from tests.kit.deployments import Deployment, deployment
from tests.kit.eventually import eventually, every
from tests.kit.servers import ServerKind

QUIET_S = 1.5
"""How long the clients listen for what may not come, such as a heartbeat or a second status."""
SILENCE_S = 6.0
"""A client that is neither served nor told in this time waits in silence. natsfleet holds a request for up to 4 s."""
POLL_S = 0.05
ATTEMPTS = 3

Recording = dict[str, Transcript]
"""The transcripts by the name of the state."""


async def record(case: Case, kind: ServerKind) -> Recording:
    """Return what each client has seen from the event on. Start again if a busy machine causes an election before it."""
    for _ in range(ATTEMPTS):
        with (
            tempfile.TemporaryDirectory(dir=TMPFS if TMPFS.is_dir() else None) as folder,
            deployment(kind, Path(folder)) as fleet,
        ):
            async with trio.open_nursery() as nursery:
                run = _Run(case, fleet, nursery)
                disturbance = await run.prepare()
                recording = {} if disturbance else await run.observe_event()
                nursery.cancel_scope.cancel()
        if not disturbance:
            return recording
    raise AssertionError(f"{case} on {kind.name}: {disturbance} before the event")


async def _listen(for_s: float, *, until: Callable[[], bool] = lambda: False) -> None:
    with trio.move_on_after(for_s):
        async for _ in every(POLL_S):
            if until():
                return


class _Run:
    def __init__(self, case: Case, fleet: Deployment, nursery: trio.Nursery) -> None:
        self._case = case
        site = self._site = Site(case, fleet, nursery, [state.name for state in STATES if state.consumer])
        self._clients = {state.name: state.recorder(state.name, site, nursery, wanted=state.wanted) for state in STATES}

    async def prepare(self) -> str:
        """Bring the clients into their states. Return what has disturbed that, or an empty string."""
        await self._site.start()
        await self._for_each(self._create_consumer)
        await self._site.place_leaders()
        await self._for_each(self._enter)
        for name, client in self._clients.items():
            if client.transcript().only(Kind.TOLD, Kind.CONNECTION):
                return f"{name} has seen {client.transcript()}"
        return "" if await self._site.are_leaders_in_place() else "a leader has changed"

    async def observe_event(self) -> Recording:
        for client in self._clients.values():
            client.start_recording()
        await self._site.cause_event()
        if self._case.stops_client_node:
            # Like libraries, the clients do not wait for an election.
            await self._for_each(self._reconnect)
        await self._site.wait_for_service()
        await self._for_each(self._resume)
        await _listen(SILENCE_S, until=self._all_have_an_answer)
        await _listen(QUIET_S)
        return {name: client.transcript() for name, client in self._clients.items()}

    async def _for_each(self, step: Callable[[State, Recorder], Awaitable[None]]) -> None:
        async with trio.open_nursery() as nursery:
            for state in STATES:
                nursery.start_soon(step, state, self._clients[state.name])

    def _all_have_an_answer(self) -> bool:
        return all(each.is_closed or each.transcript().only(Kind.TOLD, Kind.SERVED) for each in self._clients.values())

    async def _create_consumer(self, state: State, client: Recorder) -> None:
        if state.consumer:
            config = {"durable_name": state.name, "filter_subject": state.subject, **state.consumer}
            await self._site.call(f"CONSUMER.CREATE.{STREAM}.{state.name}", stream_name=STREAM, config=config)

    async def _enter(self, state: State, client: Recorder) -> None:
        await client.connect()
        await state.enter(client)
        if not state.open_pulls:
            return
        async with self._site.operator() as js:

            async def is_waiting() -> bool:
                info = await js.try_api(f"CONSUMER.INFO.{STREAM}.{state.name}", within_s=1)
                return info.get("num_waiting") == state.open_pulls

            await eventually(is_waiting, within_s=RECOVERY_S, what=f"the pulls of {state.name}")

    async def _reconnect(self, state: State, client: Recorder) -> None:
        await eventually(lambda: client.is_closed, what=f"the close of {state.name}")
        if state.reconnects:
            await client.connect()

    async def _resume(self, state: State, client: Recorder) -> None:
        if state.has_heartbeats:
            assert isinstance(client, NatsRecorder)
            await self._record_heartbeat(client)
        else:
            await _listen(QUIET_S)  # for the interest of a client that has reconnected
        await state.resume(client)
        async with self._site.operator() as js:
            for _ in range(state.published):
                if state.consumer:
                    response = await js.request(state.subject, MARKER)
                    # The only status is "no responders", for a deleted stream.
                    assert response.header or "error" not in response.json(), response.payload
                else:
                    await js.client.publish(state.subject, MARKER)

    async def _record_heartbeat(self, client: NatsRecorder) -> None:
        await _listen(QUIET_S)
        earlier = client.heartbeat
        await _listen(QUIET_S, until=lambda: client.heartbeat is not earlier)
        if client.heartbeat is not None and client.heartbeat is not earlier:
            client.record(Kind.HEARTBEAT, describe_status(client.heartbeat))
