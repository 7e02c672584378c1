"""What /metrics asks for, and under which names it answers.

Light on purpose: what makes metrics of views is loaded with the first request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from starlette.requests import Request

from services.monitor.answers import Answer, refusal
from services.monitor.endpoints import HTTP_REQUESTS
from services.monitor.fleet import ALL, NOT_FOUND, UNAVAILABLE, Fleet, NoSuchServerError, Told

if TYPE_CHECKING:
    from services.shared.runtime.node_usage import RoleUsage

NATIVE_VIEWS: Final = (
    "varz",
    "expvarz",
    "healthz",
    "accstatz",
    "routez",
    "gatewayz",
    "leafz",
    "jsz",
    "nodez",
    "groupz",
)
"""The views that the metrics rest on."""
EXPORTER_VIEWS: Final = (
    "varz", "subsz", "connz", "healthz", "accstatz", "routez", "gatewayz", "leafz", "accountz", "jsz",
)  # fmt: skip
OPTIONAL_VIEWS: Final[Mapping[str, Mapping[str, Any]]] = {
    "healthz": {"status": "unavailable"},
    "jsz": {},
    "groupz": {},
    "nodez": {},
}
"""Substitutes for views that are missing while the jetstream_node is down, or that nats-server does not have."""
ACCOUNTS_MAX: Final = 256
"""Accounts of which details are asked for, each by a request."""

_PREFIX: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]{0,63}", re.ASCII)


class UnansweredError(Exception):
    """A server did not tell what was asked; the text says why."""


class Metrics:
    """The page of one node. `requests` counts those to the monitoring port; `processes` are those of the node's roles."""

    def __init__(
        self, fleet: Fleet, *, requests: Mapping[str, int], processes: Callable[[], Sequence[RoleUsage]]
    ) -> None:
        self._fleet = fleet
        self._options: Mapping[str, Mapping[str, Any]] = {
            "varz": {HTTP_REQUESTS: requests},
            "accstatz": {"include_unused": True},
            "jsz": {"consumer": True, "config": True, "raft": True},
        }
        self._processes = processes

    async def page(self, request: Request) -> Answer:
        """The metrics of this node, or with `server` of another one."""
        query = request.query_params
        names, server, prefix = query.get("names", ""), query.get("server", ""), query.get("prefix", "")
        if names not in ("", "exporter"):
            return refusal("names wants 'exporter', or nothing for the names of natsfleet")
        if server == ALL:
            return refusal("server wants the name or the id of one server")
        if prefix and not _PREFIX.fullmatch(prefix):
            return refusal("prefix wants letters, digits and underscores")
        try:
            if names:
                return await self._under_exporter_names(server, prefix)
            views = await self._views(NATIVE_VIEWS, server)
        except NoSuchServerError as error:
            return refusal(str(error), status=NOT_FOUND)
        except UnansweredError as error:
            return refusal(str(error), status=UNAVAILABLE)
        from services.monitor.metrics import exposition, native

        is_own = server in ("", self._fleet.own.name, self._fleet.own.id)
        metrics = native.families(views, self._processes() if is_own else ())
        in_openmetrics = "application/openmetrics-text" in request.headers.get("accept", "")
        return Answer(200, *exposition.written(metrics, in_openmetrics=in_openmetrics))

    async def _under_exporter_names(self, server: str, prefix: str) -> Answer:
        views = await self._views(EXPORTER_VIEWS, server)
        named = views["accountz"].get("accounts", [])[:ACCOUNTS_MAX]
        details = [await self._told("accountz", server, {"account": name}) for name in named]
        accounts = [told.data["account_detail"] for told in details if not told.error]  # others have just gone
        from services.monitor.metrics import exporter, exposition

        given = exporter.ExporterNames(prefix=prefix, server_id=views["varz"]["server_id"])
        # These names do not keep to the rules of OpenMetrics.
        return Answer(200, *exposition.written(given.families(views, accounts), in_openmetrics=False))

    async def _views(self, names: Iterable[str], server: str) -> dict[str, Any]:
        return {name: await self._view(name, server) for name in names}

    async def _view(self, name: str, server: str) -> Any:
        told = await self._told(name, server, self._options.get(name, {}))
        if told.code == UNAVAILABLE and name in OPTIONAL_VIEWS:
            return OPTIONAL_VIEWS[name]
        if told.error:
            raise UnansweredError(f"{name} of {told.server.name}: {told.error}")
        return told.data

    async def _told(self, name: str, server: str, options: Mapping[str, Any]) -> Told:
        [told] = await self._fleet.ask(name.upper(), options, server=server)
        return told
