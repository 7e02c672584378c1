"""Applies the rules of `meta.home` to what this node hears from other clusters, and informs the operator."""

from __future__ import annotations

from typing import Final

import trio

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta import home
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.shared.role_link.info import RouterInfo
from natsfleet.shared.telemetry.log import Logger

MIN_FULL_CLUSTER: Final = 3
"""Routes that name fewer nodes may be only a seed."""
QUIET_S: Final = 2.0
"""Time in which a running server redials a route or gateway and announces itself."""


class Supercluster:
    """This node's view of the other clusters in its domain."""

    def __init__(self, nodes: Membership, machine: MetaStateMachine, log: Logger) -> None:
        self._nodes = nodes
        self._machine = machine
        self._log = log
        self._router: RouterInfo | None = None
        self._gateways_changed_at = 0.0
        self._reported: dict[str, str] = {}

    def on_router_info(self, info: RouterInfo) -> None:
        """Record the state of the routes and gateways."""
        if self._router is None or info.gateways != self._router.gateways:
            self._gateways_changed_at = trio.current_time()
        self._router = info

    @property
    def is_only_local_node(self) -> bool:
        """Whether this is the only JetStream node of its cluster, but not of its domain."""
        has_remote_peers = any(node.cluster != self._nodes.local.cluster for node in self._nodes.domain_nodes())
        return self._router is not None and self._router.routed_nodes == 1 and has_remote_peers

    def decide(self) -> home.Decision:
        """Return what this node should do about the meta groups of other clusters."""
        if not self._nodes.local.has_gateway:
            is_cut_off = self._nodes.local.is_guest or any(node.is_guest for node in self._nodes.domain_nodes())
            return home.Wait("a gateway block, which a node of a supercluster needs") if is_cut_off else None
        if self._router is None:
            return home.Wait("the router")
        view = self._build_view(self._router)
        if view.is_quiet:
            self._report_separate_groups(view)
        decision = home.decide(view)
        target = decision.home if isinstance(decision, home.Adopt) else view.local.home
        if not view.local.is_member and (cluster := self.find_twin(target)):
            return home.Wait(f"a unique server name: cluster {cluster!r} also has {view.local.name!r}")
        return decision

    def find_twin(self, group_home: str) -> str:
        """Return another cluster of that meta group that has this node's name or ID, or an empty string."""
        return home.find_twin(
            self._nodes.local, (node for node in self._nodes.domain_nodes() if node.home == group_home)
        )

    def _build_view(self, router: RouterInfo) -> home.DomainView:
        local, others = self._nodes.local, self._nodes.domain_nodes()
        is_quiet = trio.current_time() >= max(self._gateways_changed_at, self._nodes.last_discovery_at) + QUIET_S
        present = 1 + sum(node.cluster == local.cluster for node in others)
        return home.DomainView(
            local=local,
            others=others,
            gateways=router.gateways,
            former_peers=[node for node in others if node.home != local.home and self._is_recorded(node)],
            is_complete=present >= router.routed_nodes and (is_quiet or present >= MIN_FULL_CLUSTER),
            is_quiet=is_quiet,
        )

    def _is_recorded(self, node: Announcement) -> bool:
        record = self._machine.nodes.get(node.node_id)
        return record is not None and (
            node.incarnation == record.incarnation or node.cluster == self._nodes.cluster_of(node.node_id)
        )

    def _report_separate_groups(self, view: home.DomainView) -> None:
        for other in sorted({node.home for node in view.others if node.is_member} - {view.local.home}):
            obstacle = home.find_obstacle(view, other)
            if obstacle and obstacle != self._reported.get(other):
                self._reported[other] = obstacle
                self._log.warn(
                    f"JetStream: clusters {view.local.home!r} and {other!r} keep separate meta groups, and their "
                    f"clients see different streams: {obstacle}"
                )
