"""What stands against replacing a node. Each function returns the reason, or an empty string."""

from __future__ import annotations

import json
from typing import NamedTuple, TypedDict

from services.tools.probe import Response


class _Endangered(TypedDict):
    reason: str
    unavoidable: bool


class _Paused(TypedDict):
    account: str
    stream: str
    storage: str


class Verdict(TypedDict):
    """The body of `/safe-to-stop`."""

    server: str
    safe: bool
    error: str
    would_lose_quorum: list[_Endangered]
    would_pause: list[_Paused]
    cluster_protocol: int
    store_format: int


class BuildInfo(TypedDict):
    """The output of `natsfleet version --json`."""

    version: str
    cluster_protocol: int
    store_format_max: int


class Tolerances(NamedTuple):
    """What the operator accepts."""

    r2_pause: bool
    memory_loss: bool


def read_verdict(response: Response) -> Verdict:
    """A response that is no verdict becomes one with an `error`."""
    if response.status in (200, 503) and '"would_lose_quorum"' in response.text:
        verdict: Verdict = json.loads(response.text)
        return verdict
    missing = "it has no /safe-to-stop; this release cannot be upgraded node by node"
    error = missing if response.status == 404 else response.text[:200] or f"status {response.status}"
    return Verdict(
        server="", safe=False, error=error, would_lose_quorum=[], would_pause=[], cluster_protocol=0, store_format=0
    )


def stop_objection(verdict: Verdict, tolerances: Tolerances) -> str:
    """Why the node must keep running."""
    for group in verdict["would_lose_quorum"]:
        if not group["unavoidable"]:
            return group["reason"]
        if not tolerances.r2_pause:
            return f"{group['reason']} Add a replica, or accept the pause with --allow-r2-pause."
    for stream in verdict["would_pause"]:
        if stream["storage"] == "memory" and not tolerances.memory_loss:
            name = f"{stream['account']} > {stream['stream']}"
            return f"Stream '{name}' is only in its memory. Add replicas, or accept the loss with --allow-memory-loss."
    return verdict["error"]


def build_objection(build: BuildInfo, verdict: Verdict) -> str:
    """Why the build cannot run beside the node that gave the verdict."""
    if verdict["cluster_protocol"] not in (0, build["cluster_protocol"]):
        return (
            f"it speaks cluster protocol {build['cluster_protocol']}, the cluster {verdict['cluster_protocol']}; "
            "restart all nodes together instead"
        )
    if build["store_format_max"] < verdict["store_format"]:
        return f"it cannot read format {verdict['store_format']}, at which the cluster was finalized"
    return ""
