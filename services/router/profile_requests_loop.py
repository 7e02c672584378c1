"""Takes the profiles that others ask a router for, and answers when they are done (reference: security 8.4)."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import Any

import trio
from msgspec import Struct

from services.shared.member.system_services import Asker
from services.shared.profiling.profiles_loop import ProfileBusyError, Profiles
from services.shared.telemetry.log import Logger


class Wanted(Struct, frozen=True, kw_only=True):
    """A profile: of `cpu` time, of memory (`allocs`, `heap`), of all stacks (`goroutine`), the latter also as text."""

    name: str
    duration_ns: int
    as_text: bool


class ProfileRequests:
    """One router's. `answer` sends the data of an answer."""

    __slots__ = ("_answer", "_log", "_nursery", "_profiles")

    def __init__(self, nursery: trio.Nursery, answer: Callable[[Asker, dict[str, Any]], None], *, log: Logger) -> None:
        self._log = log
        self._nursery = nursery
        self._answer = answer
        self._profiles = Profiles()

    def begin(self, asker: Asker, wanted: Wanted) -> None:
        """Takes the profile; the asker waits."""
        self._nursery.start_soon(partial(self._take, asker, wanted), name=f"profile of {wanted.name}")

    async def _take(self, asker: Asker, wanted: Wanted) -> None:
        try:
            found = await self._profile(wanted)
        except ProfileBusyError as error:
            self._answer(asker, {"profile": None, "error": str(error)})
            return
        except Exception as error:
            # Whoever looks at a router must not be able to end it.
            self._log.error(f"No profile of {wanted.name}: {type(error).__name__}: {error}")
            self._answer(asker, {"profile": None, "error": "internal error, see the log of the server"})
            return
        self._answer(asker, {"profile": b64encode(found).decode(), "error": ""})

    async def _profile(self, wanted: Wanted) -> bytes:
        match wanted.name:
            case "cpu":
                return await self._profiles.cpu(wanted.duration_ns)
            case "goroutine":
                return await self._profiles.stacks(as_text=wanted.as_text)
            case _:
                return await self._profiles.memory(wanted.duration_ns)
