"""Why? Which rule decides about a permission, and who would receive a message, over which hop, in the whole cluster."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from msgspec.structs import replace
from starlette.requests import Request

from services.monitor.answers import Answer, page_of
from services.monitor.fleet import Fleet, NoSuchServerError
from services.shared.wire.json_text import compact

PERMISSION: Final = ("user", "subject", "op", "queue")
DELIVERY: Final = ("account", "subject")


class Why:
    """The questions of one site."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet

    async def permission(self, request: Request) -> Answer:
        """`/why/permission?user=..&subject=..&op=pub|sub`, with `queue` for subscriptions."""
        return page_of((await self._fleet.ask("WHYPERMISSION", _options(request, PERMISSION)))[0])

    async def delivery(self, request: Request) -> Answer:
        """`/why/delivery?account=..&subject=..`. Servers that the message goes to are asked who receives it `there`."""
        told = (await self._fleet.ask("WHYDELIVERY", _options(request, DELIVERY)))[0]
        data = told.data
        if data:
            hops = [
                (receiver, case["subject"])
                for case in data["cases"]
                for receiver in case["receivers"]
                if receiver.get("server_id")
            ]
            answers = await asyncio.gather(*(self._there(receiver, subject) for receiver, subject in hops))
            for (receiver, _), there in zip(hops, answers, strict=True):
                receiver |= there
            told = replace(told, text=compact(data))
        return page_of(told)

    async def _there(self, receiver: dict[str, Any], subject: str) -> dict[str, Any]:
        options = {"account": receiver["account"], "subject": subject, "arrived": True}
        try:
            [told] = await self._fleet.ask("WHYDELIVERY", options, server=receiver["server_id"])
        except NoSuchServerError:
            return {"unknown": "this monitoring port does not show that server"}
        data = told.data
        if not data:
            return {"unknown": told.error}  # a server without this question, or one that is gone
        queue = receiver.get("queue")
        found = [each for case in data["cases"] for each in case["receivers"]]
        return {"there": [each for each in found if each.get("queue") == queue]}


def _options(request: Request, names: tuple[str, ...]) -> dict[str, str]:
    return {name: request.query_params.get(name, "") for name in names}
