"""Handle PROFILEZ requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio
from msgspec import Struct

from services.router.monitoring.pages.process import Profilez
from services.shared.profiling.profiler import ProfileBusyError, Profiler
from services.shared.system.requests import Requester
from services.shared.telemetry.boundary import DESCRIPTION, report_internal_error
from services.shared.telemetry.log import Logger


class ProfileSpec(Struct, frozen=True, kw_only=True):
    """The profile to collect: `cpu`, memory (`allocs`, `heap`) or stacks (`goroutine`, optionally as text)."""

    name: str
    duration_ns: int
    as_text: bool


class ProfileRequests:
    """Collects a router's profiles and passes each result to `respond`."""

    __slots__ = ("_log", "_nursery", "_profiles", "_respond")

    def __init__(self, nursery: trio.Nursery, respond: Callable[[Requester, Profilez], None], *, log: Logger) -> None:
        self._log = log
        self._nursery = nursery
        self._respond = respond
        self._profiles = Profiler()

    def start(self, requester: Requester, spec: ProfileSpec) -> None:
        """Collect a profile in the background and respond when it is done."""
        self._nursery.start_soon(partial(self._run, requester, spec), name=f"profile of {spec.name}")

    async def _run(self, requester: Requester, spec: ProfileSpec) -> None:
        try:
            profile = await self._collect(spec)
        except ProfileBusyError as error:
            self._respond(requester, Profilez(None, str(error)))
            return
        except Exception as error:
            report_internal_error(self._log, "a profile request", error)
            self._respond(requester, Profilez(None, DESCRIPTION))
            return
        self._respond(requester, Profilez(profile, ""))

    async def _collect(self, spec: ProfileSpec) -> bytes:
        match spec.name:
            case "cpu":
                return await self._profiles.cpu(spec.duration_ns)
            case "goroutine":
                return await self._profiles.stacks(as_text=spec.as_text)
            case _:
                return await self._profiles.memory(spec.duration_ns)
