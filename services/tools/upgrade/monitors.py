"""Reads the nodes' monitoring pages: at their URLs if possible, and otherwise beside the node.

A change can make a URL useless, with `require_login` or another address. The rollout must still finish it, or undo it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.command import progress
from natsfleet.tools.probe import Response, probe
from natsfleet.tools.upgrade.checks import Verdict, parse_verdict
from natsfleet.tools.upgrade.deployment import Deployment, Node, Varz
from natsfleet.tools.upgrade.identity import parse_varz

_ANSWERS: Final = (200, 503)
_NEEDS_LOGIN: Final = 401
_COUNTED_REQUESTS: Final = 20
"""More than the health checks of other programs that a node is likely to get in the meantime."""
_UNFINALIZED: Final = re.compile(r"(?m)^natsfleet_jetstream_upgrade_unfinalized(?:{.*})? ([01])")
LIVENESS_PAGE: Final = "/healthz?js-enabled-only=true"


class Monitors:
    """The monitoring ports of one deployment."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._unverified: set[Node] = set()
        """The nodes whose URLs did not show `/varz`, and may therefore be those of other nodes."""

    def check_url(self, node: Node, *, may_have_moved: bool) -> None:
        """Check that a running node's URL is its own, or else stop using the URL. Raise CommandError."""
        response = probe(f"{node.monitor_url}/varz")
        if not (varz := parse_varz(response.text)).get("server_id"):
            if response.status != _NEEDS_LOGIN and not may_have_moved:
                raise CommandError(f"{node.monitor_url} is not the monitoring URL of a server: {response.text[:200]}")
            if response.status != _NEEDS_LOGIN:
                progress(f"{node.monitor_url} does not answer, so {node.handle} is asked on its own host")
            self.avoid_url(node)
            varz = self.fetch_varz(node)
            if response.status == _NEEDS_LOGIN:
                self._check_requests_arrive(node, varz)
        self._deployment.check_url(node, varz)

    def _check_requests_arrive(self, node: Node, before: Varz) -> None:
        """Check a URL that needs a login. `/healthz` needs none and names no server, but the node counts its requests."""
        if all(probe(node.monitor_url + LIVENESS_PAGE).status in _ANSWERS for _ in range(_COUNTED_REQUESTS)):
            old, new = (each.get("http_req_stats", {}).get("/healthz", 0) for each in (before, self.fetch_varz(node)))
            if new - old < _COUNTED_REQUESTS:
                raise CommandError(
                    f"{node.monitor_url} is not the URL of {node.handle}, because another server answers"
                )

    def avoid_url(self, node: Node) -> None:
        """Ask the node only on its own host from now on."""
        self._unverified.add(node)

    def fetch(self, node: Node, path: str) -> Response:
        """Return a JSON page or the metrics. If the node answers in neither way, the text has both reasons."""
        direct = None if node in self._unverified else probe(node.monitor_url + path)
        if direct is not None and direct.status in _ANSWERS:
            return direct
        beside = self._deployment.read_page(node, path)
        if direct is None or beside.status in _ANSWERS:
            return beside
        reason = direct.text.strip()[:200] or f"status {direct.status}"
        return Response(direct.status, f"{reason}; beside the node: {beside.text}")

    def fetch_varz(self, node: Node) -> Varz:
        """Return the node's `/varz`. Raise CommandError."""
        response = self.fetch(node, "/varz")
        if not (varz := parse_varz(response.text)).get("server_id"):
            raise CommandError(f"cannot read /varz of {node.handle}: {response.text[:600]}")
        return varz

    def fetch_verdict(self, node: Node) -> Verdict:
        """Return the node's answer to `/safe-to-stop`."""
        return parse_verdict(self.fetch(node, "/safe-to-stop"))

    def fetch_name(self, node: Node) -> str:
        """Return the node's server name. Raise CommandError."""
        if (verdict := self.fetch_verdict(node))["error"]:
            raise CommandError(f"{node.handle}: {verdict['error']}")
        return verdict["server"]

    def is_unfinalized(self, node: Node) -> bool:
        """Return whether the node keeps an earlier format. One that has never held a stream does not. Raise CommandError."""
        response = self.fetch(node, "/metrics")
        if (found := _UNFINALIZED.search(response.text)) is None:
            raise CommandError(f"cannot read /metrics of {node.handle}: {response.text[:600]}")
        return found[1] == "1"

    def list_other_nodes(self, nodes: Sequence[Node]) -> list[str]:
        """Return the names of the other servers that these nodes have routes to, or none if a node does not answer."""
        own, peers = set[str](), dict[str, str]()
        for node in nodes:
            if (response := self.fetch(node, "/routez")).status != 200:
                return []
            page = json.loads(response.text)
            own.add(page["server_id"])
            peers |= {route["remote_id"]: route["remote_name"] for route in page.get("routes") or ()}
        return sorted(name for server_id, name in peers.items() if server_id not in own)

    def is_answering(self, node: Node) -> bool:
        """Return whether the node's monitor runs, whatever the node's health."""
        return self.fetch(node, LIVENESS_PAGE).status in _ANSWERS

    def find_health_problem(self, node: Node) -> str:
        """Return why the node is not healthy, or an empty string."""
        response = self.fetch(node, "/healthz")
        return "" if response.status == 200 else response.text or f"status {response.status}"
