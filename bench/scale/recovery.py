"""Fail-over and restart after SIGKILL of one server."""

from __future__ import annotations

import json
import random
import time

from bench.comparison.rounds import RoundFailedError
from bench.jetstream import operations
from bench.jetstream.deployment import Deployment
from bench.jetstream.operations import Operation
from bench.kit.api_client import ApiClient, Response

# Checking every object would itself be a heavy load.
_SAMPLE = 100
_RESEND_S = 0.2
_LEADER_SECONDS_MAX = 20.0


def stream_leader(deployment: Deployment) -> int:
    """Return the number of the server that leads S0."""
    if deployment.replicas == 1:
        return 0
    end = time.monotonic() + _LEADER_SECONDS_MAX
    while not (leader := deployment.call("STREAM.INFO.S0").get("cluster", {}).get("leader")):
        if time.monotonic() > end:
            raise RoundFailedError(f"S0 had no leader for {_LEADER_SECONDS_MAX:.0f} s")
        time.sleep(_RESEND_S)
    return int(leader.removeprefix("n"))


def sample_checks(check: Operation, size: int) -> list[Operation]:
    """Return a publish to S0 and the checks of up to 100 objects, which are the same on every run."""
    numbers = random.Random(0).sample(range(size), min(size, _SAMPLE))
    return [operations.publish("s0.x"), *(check.numbered(number) for number in numbers)]


def shows_service(response: Response, *, killed: str | None) -> bool:
    """Return whether a response is a success that names neither the killed server nor nobody as the leader."""
    if not response.succeeded:
        return False
    cluster = json.loads(response.payload).get("cluster")
    return killed is None or cluster is None or cluster.get("leader", "") not in ("", killed)


def fail_over(deployment: Deployment, victim: int, checks: list[Operation], *, seconds_max: float) -> float:
    """Kill a server of a cluster and return the seconds until every check has succeeded on another."""
    with deployment.client(victim + 1) as client:
        begin = time.monotonic()
        deployment.server(victim).kill()
        _wait_served(client, checks, killed=f"n{victim}", end=begin + seconds_max)
    return time.monotonic() - begin


def restart(deployment: Deployment, victim: int, checks: list[Operation], *, seconds_max: float) -> float:
    """Kill a server unless it is down, and return the seconds from its start until it is healthy and passes the checks."""
    deployment.server(victim).kill()
    begin = time.monotonic()
    deployment.server(victim).start(seconds_max)
    deployment.wait_healthy(victim, begin + seconds_max - time.monotonic())
    with deployment.client(victim) as client:
        _wait_served(client, checks, killed=None, end=begin + seconds_max)
    return time.monotonic() - begin


def _wait_served(client: ApiClient, checks: list[Operation], *, killed: str | None, end: float) -> None:
    """Resend each check until it succeeds. A late response to an earlier attempt counts too."""
    waiting, sent = set(checks), {}
    while waiting:
        if time.monotonic() > end:
            raise RoundFailedError(f"{len(waiting)} of {len(checks)} checks had not succeeded at the time limit")
        sent.update({client.send(check.subject, check.body): check for check in waiting})
        resend_at = time.monotonic() + _RESEND_S
        while waiting and (left_s := resend_at - time.monotonic()) > 0:
            waiting -= {sent[one.token] for one in client.receive(left_s) if shows_service(one, killed=killed)}
