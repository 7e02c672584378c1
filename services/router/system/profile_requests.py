"""Handle PROFILEZ requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from natsfleet.router.monitoring.pages.process import Profilez
from natsfleet.router.monitoring.sources import ProfilezOptions
from natsfleet.shared.profiling.profiler import ProfileBusyError, Profiler
from natsfleet.shared.system.requests import Requester
from natsfleet.shared.telemetry.boundary import DESCRIPTION, report_internal_error
from natsfleet.shared.telemetry.log import Logger


class ProfileRequests:
    """Collects a router's profiles and passes each result to `respond`."""

    __slots__ = ("_log", "_nursery", "_profiles", "_respond")

    def __init__(self, nursery: trio.Nursery, respond: Callable[[Requester, Profilez], None], *, log: Logger) -> None:
        self._log = log
        self._nursery = nursery
        self._respond = respond
        self._profiles = Profiler()

    def start(self, requester: Requester, options: ProfilezOptions) -> None:
        """Collect a profile in the background and respond when it is done."""
        self._nursery.start_soon(partial(self._run, requester, options), name=f"profile of {options.name}")

    async def _run(self, requester: Requester, options: ProfilezOptions) -> None:
        try:
            profile = await self._collect(options)
        except ProfileBusyError as error:
            self._respond(requester, Profilez(None, str(error)))
            return
        except Exception as error:
            report_internal_error(self._log, "a profile request", error)
            self._respond(requester, Profilez(None, DESCRIPTION))
            return
        self._respond(requester, Profilez(profile, ""))

    async def _collect(self, options: ProfilezOptions) -> bytes:
        match options.name:
            case "cpu":
                return await self._profiles.cpu(options.duration)
            case "goroutine":
                return await self._profiles.stacks(as_text=bool(options.debug))
            case _:
                return await self._profiles.memory(options.duration)
