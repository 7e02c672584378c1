"""Safety checks before a node is replaced. Each returns an error message, or an empty string if it passes."""

from __future__ import annotations

import json
from typing import NamedTuple, TypedDict

from natsfleet.tools.probe import Response


class _GroupAtRisk(TypedDict):
    reason: str
    unavoidable: bool


class _PausedStream(TypedDict):
    account: str
    stream: str
    storage: str


class Verdict(TypedDict):
    """The body of `/safe-to-stop`."""

    server: str
    safe: bool
    error: str
    would_lose_quorum: list[_GroupAtRisk]
    would_pause: list[_PausedStream]
    cluster_protocol: int
    store_format: int


class BuildInfo(TypedDict):
    """The output of `natsfleet version --json`."""

    version: str
    cluster_protocol: int
    store_format_max: int


class Tolerances(NamedTuple):
    """Disruptions that the operator has allowed."""

    r2_pause: bool
    memory_loss: bool
    unchecked_config: bool = False
    changes: frozenset[str] = frozenset()
    """The names of the risks that the operator takes."""


def parse_verdict(response: Response) -> Verdict:
    """Parse a `/safe-to-stop` response. An unexpected response yields a verdict with `error` set."""
    if response.status in (200, 503) and '"would_lose_quorum"' in response.text:
        verdict: Verdict = json.loads(response.text)
        return verdict
    missing = "the node has no /safe-to-stop endpoint; this release cannot be upgraded node by node"
    error = missing if response.status == 404 else response.text[:600] or f"status {response.status}"
    return Verdict(
        server="", safe=False, error=error, would_lose_quorum=[], would_pause=[], cluster_protocol=0, store_format=0
    )


def check_can_stop(verdict: Verdict, tolerances: Tolerances) -> str:
    """Return why the node must keep running, or an empty string."""
    for group in verdict["would_lose_quorum"]:
        if not group["unavoidable"]:
            return group["reason"]
        if not tolerances.r2_pause:
            return f"{group['reason']} Add a replica, or accept the pause with --allow-r2-pause."
    for stream in verdict["would_pause"]:
        if stream["storage"] == "memory" and not tolerances.memory_loss:
            name = f"{stream['account']} > {stream['stream']}"
            return (
                f"Stream '{name}' exists only in this node's memory. Add replicas, or accept the loss "
                f"with --allow-memory-loss."
            )
    return verdict["error"]


def check_build_compatible(build: BuildInfo, verdict: Verdict) -> str:
    """Return why the build is incompatible with the node that sent `verdict`, or an empty string."""
    if verdict["cluster_protocol"] not in (0, build["cluster_protocol"]):
        return (
            f"it uses cluster protocol {build['cluster_protocol']}, but the cluster uses {verdict['cluster_protocol']}; "
            "restart all nodes together instead"
        )
    if build["store_format_max"] < verdict["store_format"]:
        return f"it cannot read format {verdict['store_format']}, at which the cluster was finalized"
    return ""
