"""Checks of a recovered cluster: routes, interest and deliveries must match the clients' subscriptions."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable

from tests.cluster.soak.client import SoakClient, Subscription, matches
from tests.cluster.soak.harness import FENCE, STEADY, SUBJECTS, SoakCluster
from tests.cluster.soak.members import ACCOUNTS
from tests.kit.eventually import eventually, pace

ROUTES_S = 20.0
INTEREST_S = 10.0
LATE_S = 1.0
Interest = set[tuple[str, str, str]]


class AuditError(AssertionError):
    """A cluster invariant was violated."""


async def audit(cluster: SoakCluster) -> dict[str, float]:
    """Check all invariants and return the convergence times in seconds. Raise `AuditError` on a violation."""
    started = time.monotonic()
    await _wait_until_clean(lambda: _find_route_errors(cluster), ROUTES_S)
    routes_ready = time.monotonic()
    async with cluster.traffic_lock:
        await _flush_clients(cluster)
        settled = time.monotonic()
        await _wait_until_clean(lambda: _find_interest_errors(cluster), INTEREST_S)
        interest_ready = time.monotonic()
        await _fence(cluster)
        await _check_steady(cluster)
        await _probe(cluster)
        if faults := cluster.ledger.find_violations():
            raise AuditError("\n".join(faults[:20]))
        cluster.ledger.reset()
        cluster.steady_from.clear()
        for member in cluster.members:
            member.disturbed = False
    return {"routes_s": routes_ready - started, "interest_s": interest_ready - settled}


async def _wait_until_clean(check: Callable[[], Awaitable[list[str]]], seconds: float) -> None:
    """Poll until `check` reports no problems. On timeout, fail with the last ones reported."""
    problems: list[str] = []

    async def is_clean() -> bool:
        problems[:] = await check()
        return not problems

    await eventually(
        is_clean,
        within_s=seconds,
        poll_s=0.02,
        error=lambda: AuditError("\n".join([f"after {seconds} s:", *problems[:20]])),
    )


async def _find_route_errors(cluster: SoakCluster) -> list[str]:
    """Describe missing and unexpected routes."""
    ids = {member.server_id: member.name for member in cluster.members}
    problems = []
    for member in cluster.members:
        page = await member.get_json("/routez")
        remote_ids = {row["remote_id"] for row in page["routes"]}
        for server_id in set(ids) - {member.server_id} - remote_ids:
            problems.append(f"{member.name} has no route to {ids[server_id]}")
        for server_id in remote_ids - set(ids):
            problems.append(f"{member.name} has a route to unknown server {server_id}")
    return problems


async def _flush_clients(cluster: SoakCluster) -> None:
    for member in cluster.members:
        for client in member.all_clients:
            await client.flush()
            if client.lost.is_set():
                raise AuditError(f"{client.name} lost its connection to a running server: {client.errors}")


async def _find_interest_errors(cluster: SoakCluster) -> list[str]:
    """Describe where a server's view of remote interest differs from the actual subscriptions."""
    problems = []
    for viewer in cluster.members:
        page = await viewer.get_json("/routez?subs=detail")
        for owner in cluster.members:
            if owner is viewer:
                continue
            actual: Interest = set()
            for row in page["routes"]:
                if row["remote_id"] == owner.server_id:
                    actual |= _parse_route_interest(row)
            expected = {
                (client.account, sub.subject, sub.queue)
                for client in owner.all_clients
                for sub in client.subscriptions.values()
            }
            for entry in sorted(expected - actual):
                problems.append(f"{viewer.name} does not know that {owner.name} wants {entry}")
            for entry in sorted(actual - expected):
                problems.append(f"{viewer.name} believes that {owner.name} wants {entry}")
    return problems


def _parse_route_interest(row: dict[str, object]) -> Interest:
    """Extract the test accounts' interest from a row of /routez?subs=detail."""
    interest: Interest = set()
    rows = row.get("subscriptions_list_detail") or []
    assert isinstance(rows, list)
    for detail in rows:
        tokens = str(detail["sid"]).split()
        if tokens[0] == "R":
            tokens.pop(0)
        if tokens[0] in ACCOUNTS:
            interest.add((tokens[0], detail["subject"], detail.get("qgroup", "")))
    return interest


async def _fence(cluster: SoakCluster) -> None:
    """Wait until all previously published messages have reached every client."""
    fences: dict[str, list[str]] = {account: [] for account in ACCOUNTS}
    for member in cluster.members:
        for account, prober in member.probers.items():
            message = cluster.next_message_id(account)
            fences[account].append(message)
            await prober.publish(FENCE, message.encode())
    for member in cluster.members:
        for client in member.all_clients:
            [sid] = [sid for sid, subscription in client.subscriptions.items() if subscription.subject == FENCE]
            for message in fences[client.account]:
                key = (client.name, sid, message)
                await client.wait_for(lambda key=key: cluster.ledger.plain[key] > 0, what=f"{message} at {client.name}")  # type: ignore[misc]


async def _check_steady(cluster: SoakCluster) -> None:
    """Check that no message was lost between two servers that had no fault injected."""
    lost = _find_lost_messages(cluster)
    if not lost:
        return
    await pace(LATE_S, why="the report tells late messages from lost ones")
    later = _find_lost_messages(cluster)
    problems = [f"{text}; {LATE_S} s later it is {'still not' if text in later else ''} there" for text in lost]
    raise AuditError("\n".join(problems[:20]))


def _find_lost_messages(cluster: SoakCluster) -> list[str]:
    problems = []
    for message, origin in cluster.steady_from.items():
        if origin.member.disturbed:
            continue
        for member in cluster.members:
            client = member.steady[message[0]]
            # The ledger checks for duplicates, which can be legitimate after a queue subscriber leaves.
            if not member.disturbed and cluster.ledger.plain[client.name, _steady_sid(client), message] == 0:
                problems.append(f"{message} of {origin.client} (+{origin.extra_bytes}) did not come to {client.name}")
    return problems


def _steady_sid(client: SoakClient) -> str:
    [sid] = [sid for sid, subscription in client.subscriptions.items() if subscription.subject.startswith(STEADY)]
    return sid


async def _probe(cluster: SoakCluster) -> None:
    """Send a request on every subject from every server, and expect exact delivery or "no responders"."""
    sent: list[tuple[str, str, SoakClient, str]] = []
    for member in cluster.members:
        for account, prober in member.probers.items():
            for subject in SUBJECTS:
                message = cluster.next_message_id(account)
                inbox = f"_INBOX.{prober.name}.{message}"
                sent.append((subject, message, prober, inbox))
                await prober.publish(subject, message.encode(), reply=inbox)
    await _flush_clients(cluster)
    await _fence(cluster)
    problems = []
    for subject, message, prober, inbox in sent:
        problems += _find_delivery_errors(cluster, prober.account, subject, message)
        has_interest = any(True for _ in _find_subscribers(cluster, prober.account, subject))
        if prober.no_responders[inbox] != (0 if has_interest else 1):
            detail = f"received {prober.no_responders[inbox]} no-responders replies for {subject}"
            problems.append(f"{prober.name} {detail}, has interest: {has_interest}")
        del prober.no_responders[inbox]
    if problems:
        raise AuditError("\n".join(problems[:20]))


def _find_delivery_errors(cluster: SoakCluster, account: str, subject: str, message: str) -> list[str]:
    problems = []
    queues = set()
    for client, sid, subscription in _find_subscribers(cluster, account, subject):
        if subscription.queue:
            queues.add(subscription.queue)
        elif (count := cluster.ledger.plain[client.name, sid, message]) != 1:
            problems.append(f"{message} on {subject} was delivered {count} times to {client.name} via {subscription}")
    for queue in queues:
        if (count := cluster.ledger.shared[account, queue, message]) != 1:
            problems.append(f"{message} on {subject} was delivered {count} times to queue group {queue}")
    return problems


def _find_subscribers(cluster: SoakCluster, account: str, subject: str) -> list[tuple[SoakClient, str, Subscription]]:
    return [
        (client, sid, subscription)
        for member in cluster.members
        for client in member.all_clients
        if client.account == account
        for sid, subscription in client.subscriptions.items()
        if matches(subscription.subject, subject)
    ]
