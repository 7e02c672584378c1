"""The noisy account's loads, and one round of probing the other account under each."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from bench.jetstream import disk, operations, probe
from bench.jetstream.backlog import Backlog
from bench.jetstream.deployment import Deployment

# The load generator does not log in, so it belongs to the noisy account.
CONFIG = """accounts {
  NOISY { jetstream: enabled, users: [ { user: noisy, password: noisy } ] }
  PROBED { jetstream: enabled, users: [ { user: probed, password: probed } ] }
}
no_auth_user: noisy
"""
_PROBED_USER = "probed"
# A read, and a request that has to be validated.
FLOODS = {"info-flood": operations.STREAM_INFO.numbered(0), "create-flood": operations.CREATE_CONSUMER.numbered(0)}
LOADS = ("quiet", *FLOODS, "replay")


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The sizes of the loads. A replay lasts as long as its part of the backlog takes."""

    seconds: float
    burst: int
    backlog: Backlog
    probes_per_second: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The probed account's latencies by kind of request, and what the noisy account achieved."""

    latencies: Mapping[str, probe.Latencies]
    noisy: Mapping[str, float]


def prepare(deployment: Deployment, plan: Plan, load: str) -> None:
    """Create what the rounds of a load need."""
    deployment.create_stream(probe.STREAM, probe.SUBJECT, user=_PROBED_USER)
    if load in FLOODS:
        deployment.create_stream("S0", "s0.>")
        deployment.generate(operations.CREATE_CONSUMER.counted(range(1)))
    elif load == "replay":
        plan.backlog.fill(deployment)
    deployment.settle()


def measure(deployment: Deployment, plan: Plan, load: str, number: int) -> Round:
    """Run round `number`, with both accounts connected to server `number`."""
    if load == "replay":
        disk.evict(deployment.store)
    disk.wait_steady(deployment.directory)
    port, kinds = deployment.server(number).load_port, list(probe.REQUESTS)
    with probe.probing(port, kinds, per_second=plan.probes_per_second, user=_PROBED_USER) as latencies:
        noisy = _run_load(deployment, plan, load, number)
    if load not in FLOODS:
        deployment.settle()
    return Round(latencies=latencies, noisy=noisy)


def _run_load(deployment: Deployment, plan: Plan, load: str, number: int) -> dict[str, float]:
    if load == "quiet":
        time.sleep(plan.seconds)
        return {}
    if load == "replay":
        report = plan.backlog.replay(deployment, number)
        return {
            "replayed, MiB/s": report["per_second"] * plan.backlog.size / 2**20,
            "read from disk, MiB": report["disk_read_bytes"] / 2**20,
        }
    report = deployment.generate(FLOODS[load].flood(plan.seconds, burst=plan.burst), server=number)
    return {
        "served per second": report["per_second"],
        "refused, %": 100 * report["refused"] / report["sent"],
        "unanswered, %": 100 * report["unanswered"] / report["sent"],
    }
