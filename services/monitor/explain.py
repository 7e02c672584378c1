"""Explain which rule decides a permission, and which subscribers across the cluster would receive a message."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace
from starlette.requests import Request

from natsfleet.monitor.system.client import NoSuchServerError, ServerQueryClient
from natsfleet.monitor.system.reports import resolve_account
from natsfleet.monitor.web.responses import HttpResponse, render_reply
from natsfleet.shared.wire.json_text import encode_json

PERMISSION_PARAMS: Final = ("user", "subject", "op", "queue")
DELIVERY_PARAMS: Final = ("account", "subject")


class _Receiver(Struct, frozen=True):
    account: str
    server_id: str = ""


class _Case(Struct, frozen=True):
    receivers: list[_Receiver]
    subject: str = ""


class _Delivery(Struct, frozen=True):
    """What must hold for `WHYDELIVERY`. The response keeps all other fields, so it is built from the JSON."""

    cases: list[_Case]


async def why_permission(servers: ServerQueryClient, request: Request) -> HttpResponse:
    """Serve `/why/permission?user=..&subject=..&op=pub|sub`, with an optional `queue` for subscriptions."""
    return render_reply((await servers.query("WHYPERMISSION", _parse_options(request, PERMISSION_PARAMS)))[0])


async def why_delivery(servers: ServerQueryClient, request: Request) -> HttpResponse:
    """Serve `/why/delivery?account=..&subject=..`.

    Each next-hop server is queried for its receivers, which are listed under `there`.
    """
    options = _parse_options(request, DELIVERY_PARAMS)
    options["account"] = await resolve_account(servers, options["account"])
    reply = (await servers.query("WHYDELIVERY", options, kind=_Delivery))[0]
    data = reply.data
    if data:
        hops = [
            (receiver, case.get("subject", ""))
            for case in data["cases"]
            for receiver in case["receivers"]
            if receiver.get("server_id")
        ]
        results = await asyncio.gather(
            *(_query_remote_receivers(servers, receiver, subject) for receiver, subject in hops)
        )
        for (receiver, _), remote in zip(hops, results, strict=True):
            receiver |= remote
        reply = replace(reply, raw_json=encode_json(data))
    return render_reply(reply)


async def _query_remote_receivers(servers: ServerQueryClient, receiver: dict[str, Any], subject: str) -> dict[str, Any]:
    options = {"account": receiver["account"], "subject": subject, "arrived": True}
    try:
        [reply] = await servers.query("WHYDELIVERY", options, server=receiver["server_id"], kind=_Delivery)
    except NoSuchServerError:
        return {"unknown": "the server is not reachable from this monitoring port"}
    data = reply.data
    if not data:
        return {"unknown": reply.error}  # the server is down or does not support the request
    queue = receiver.get("queue")
    receivers = [entry for case in data["cases"] for entry in case["receivers"]]
    return {"there": [entry for entry in receivers if entry.get("queue") == queue]}


def _parse_options(request: Request, names: tuple[str, ...]) -> dict[str, str]:
    return {name: request.query_params.get(name, "") for name in names}
