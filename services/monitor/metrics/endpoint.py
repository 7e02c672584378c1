"""The HTTP handler for `/metrics`.

The modules that build the metrics are imported on the first request, to keep startup fast.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec
from starlette.requests import Request

from natsfleet.monitor.metrics.times import InvalidTimeError
from natsfleet.monitor.system.client import (
    ALL_SERVERS,
    LOCAL_TIMEOUT_S,
    NOT_FOUND,
    UNAVAILABLE,
    WRONG_SHAPE,
    NoSuchServerError,
    ServerQueryClient,
    ServerReply,
)
from natsfleet.monitor.system.views import Accountz
from natsfleet.monitor.web.endpoints import HTTP_REQUESTS
from natsfleet.monitor.web.responses import HttpResponse, render_error

if TYPE_CHECKING:
    from natsfleet.shared.linux.usage import RoleUsage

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
"""The monitoring responses that the `natsfleet_*` metrics are derived from."""
EXPORTER_VIEWS: Final = (
    "varz",
    "subsz",
    "connz",
    "healthz",
    "accstatz",
    "routez",
    "gatewayz",
    "leafz",
    "accountz",
    "jsz",
)
FLATTENED_VIEWS: Final = ("varz", "subsz", "routez")
OPTIONAL_VIEWS: Final[Mapping[str, Mapping[str, Any] | None]] = {
    "healthz": {"status": "unavailable"},
    "jsz": None,
    "groupz": None,
    "nodez": None,
}
"""Fallbacks for responses that are unavailable while the JetStream role is down, or that nats-server does not provide."""
_JETSTREAM_VIEWS: Final = ("jsz", "groupz")
HEALTH_TIMEOUT_S: Final = 7.0
"""A JetStream role that takes longer is not asked for more, so that a scrape ends within Prometheus' default of 10 s."""
ACCOUNTS_MAX: Final = 256
"""Maximum number of accounts to fetch details for. Each takes a separate request."""

_OptionsByView: TypeAlias = Mapping[str, Mapping[str, Any]]
_PREFIX: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]{0,63}", re.ASCII)


class ScrapeError(Exception):
    """A server failed to return data that the metrics need."""


class MetricsEndpoint:
    """Serves `/metrics`.

    `requests` holds the monitoring port's request counts; `processes` returns each role's resource usage.
    """

    def __init__(
        self, servers: ServerQueryClient, *, requests: Mapping[str, int], processes: Callable[[], Sequence[RoleUsage]]
    ) -> None:
        self._servers = servers
        self._options: _OptionsByView = {
            "varz": {HTTP_REQUESTS: requests},
            "accstatz": {"include_unused": True},
            "jsz": {"consumer": True, "config": True, "stream_leader_only": True},
        }
        self._exporter_options = {**self._options, "jsz": {"consumer": True, "config": True, "raft": True}}
        self._processes = processes
        self._internal_errors = 0

    def count_internal_error(self) -> None:
        """Count an internal error of the monitor itself."""
        self._internal_errors += 1

    async def serve(self, request: Request) -> HttpResponse:
        """Return the metrics of this node, or of the one named by the `server` parameter."""
        query = request.query_params
        names, server, prefix = query.get("names", ""), query.get("server", ""), query.get("prefix", "")
        if names not in ("", "exporter"):
            return render_error("names must be 'exporter', or omitted for natsfleet's metric names")
        if server == ALL_SERVERS:
            return render_error("server must be the name or ID of a single server")
        if prefix and not _PREFIX.fullmatch(prefix):
            return render_error("prefix must be up to 64 letters, digits or underscores, and not start with a digit")
        try:
            if names:
                return await self._render_exporter_metrics(server, prefix)
            use_openmetrics = "application/openmetrics-text" in request.headers.get("accept", "")
            return await self._render_native_metrics(server, use_openmetrics=use_openmetrics)
        except NoSuchServerError as error:
            return render_error(str(error), status=NOT_FOUND)
        except ScrapeError as error:
            return render_error(str(error), status=UNAVAILABLE)
        except (msgspec.ValidationError, InvalidTimeError) as error:
            return render_error(f"{WRONG_SHAPE} ({error})", status=UNAVAILABLE)

    async def _render_native_metrics(self, server: str, *, use_openmetrics: bool) -> HttpResponse:
        pages = await self._fetch_views(NATIVE_VIEWS, server, self._options)
        from natsfleet.monitor.metrics import exposition, native
        from natsfleet.monitor.metrics.views import NativeViews

        is_local = server in ("", self._servers.local.name, self._servers.local.id)
        processes, errors = (self._processes(), {"monitor": self._internal_errors}) if is_local else ((), {})
        metrics = native.collect_metrics(msgspec.convert(pages, NativeViews), processes, internal_errors=errors)
        return HttpResponse(200, *exposition.encode_metrics(metrics, use_openmetrics=use_openmetrics))

    async def _render_exporter_metrics(self, server: str, prefix: str) -> HttpResponse:
        pages = await self._fetch_views(EXPORTER_VIEWS, server, self._exporter_options)
        from natsfleet.monitor.metrics import exporter, exposition
        from natsfleet.monitor.metrics.views import ExporterViews

        views = msgspec.convert(pages | {"flattened": {name: pages[name] for name in FLATTENED_VIEWS}}, ExporterViews)
        accounts = []
        for name in views.accountz.accounts[:ACCOUNTS_MAX]:
            reply = await self._query("accountz", server, {"account": name}, Accountz)
            # An account may have been removed a moment ago.
            if not reply.error and (detail := reply.read(Accountz).account_detail) is not None:
                accounts.append(detail)
        collector = exporter.ExporterMetrics(prefix=prefix, server_id=views.varz.server_id)
        # The exporter's metric names are not valid OpenMetrics.
        return HttpResponse(200, *exposition.encode_metrics(collector.collect(views, accounts), use_openmetrics=False))

    async def _fetch_views(self, names: Iterable[str], server: str, options: _OptionsByView) -> dict[str, Any]:
        views: dict[str, Any] = {}
        for name in names:
            if name in _JETSTREAM_VIEWS and views["healthz"] is OPTIONAL_VIEWS["healthz"]:
                views[name] = OPTIONAL_VIEWS[name]
            else:
                views[name] = await self._fetch_view(name, server, options.get(name, {}))
        return views

    async def _fetch_view(self, name: str, server: str, options: Mapping[str, Any]) -> Any:
        reply = await self._query(name, server, options, object)
        if reply.code == UNAVAILABLE and name in OPTIONAL_VIEWS:
            return OPTIONAL_VIEWS[name]
        if reply.error:
            raise ScrapeError(f"{name} of {reply.server.name}: {reply.error}")
        return (reply.data or OPTIONAL_VIEWS[name]) if name in OPTIONAL_VIEWS else reply.data

    async def _query(self, name: str, server: str, options: Mapping[str, Any], kind: type) -> ServerReply:
        timeout_s = HEALTH_TIMEOUT_S if name == "healthz" else LOCAL_TIMEOUT_S
        [reply] = await self._servers.query(name.upper(), options, server=server, kind=kind, local_timeout_s=timeout_s)
        return reply
