"""The monitoring responses of one scrape. Each field has the name of its request."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from natsfleet.monitor.system.jsz import Jsz
from natsfleet.monitor.system.views import Accountz, Accstatz, Connz, Expvarz, Gatewayz, Healthz, Leafz, Routez, Varz
from natsfleet.shared.system.reports import JetStreamReport, RouterReport


class _Views(Struct, frozen=True, kw_only=True):
    varz: Varz
    healthz: Healthz
    accstatz: Accstatz
    gatewayz: Gatewayz
    leafz: Leafz
    jsz: Jsz | None = None
    """It is missing while the JetStream role is down."""


class NativeViews(_Views, frozen=True, kw_only=True):
    """nats-server has neither report."""

    expvarz: Expvarz
    routez: Routez
    nodez: RouterReport | None = None
    groupz: JetStreamReport | None = None


class ExporterViews(_Views, frozen=True, kw_only=True):
    """`flattened` has the JSON of the responses of which every number becomes a metric, by their names."""

    connz: Connz
    accountz: Accountz = Accountz()
    flattened: dict[str, dict[str, Any]]
