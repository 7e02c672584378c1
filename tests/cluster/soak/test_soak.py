"""A short run of `bench/soak.py`: the cluster must pass the audit after each recovery from a fault."""

from __future__ import annotations

import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.cluster.soak import audit as audits
from tests.cluster.soak.audit import AuditError, audit
from tests.cluster.soak.client import Subscription, matches
from tests.cluster.soak.harness import Origin, SoakCluster, open_soak_cluster
from tests.cluster.soak.runner import Plan, soak

SECONDS = 6.0
NATSFLEET_ONLY, MIXED = (3, 0), (2, 2)
SEED = int(os.environ.get("NATSFLEET_SOAK_SEED") or random.randrange(1 << 31))


@pytest.mark.parametrize("counts", [NATSFLEET_ONLY, MIXED], ids=["ours", "mixed"])
async def test_cluster_recovers_from_faults(counts: tuple[int, int], tmp_path: Path) -> None:
    ours, real = counts
    plan = Plan(seed=SEED, seconds=SECONDS, ours=ours, real=real, logs=tmp_path)
    outcome = await soak(plan, report=print)
    print(outcome)
    assert outcome.rounds >= 2 and outcome.published > 100


@asynccontextmanager
async def healthy_cluster() -> AsyncIterator[SoakCluster]:
    """Run a two-server cluster without faults."""
    async with open_soak_cluster(seed=SEED, ours=2, real=0) as cluster:
        await cluster.heal()
        yield cluster


async def test_audit_detects_missing_interest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "INTEREST_S", 0.3)
    async with healthy_cluster() as cluster:
        await audit(cluster)
        client = cluster.members[0].steady["A"]
        client.subscriptions["never-sent"] = Subscription("s.1")
        with pytest.raises(AuditError, match="does not know that ours-0 wants"):
            await audit(cluster)


async def test_audit_detects_stale_interest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "INTEREST_S", 0.3)
    async with healthy_cluster() as cluster:
        client = cluster.members[0].steady["A"]
        await client.subscribe("s.1", queue="q1")
        await audit(cluster)
        [sid] = [sid for sid, subscription in client.subscriptions.items() if subscription.queue]
        del client.subscriptions[sid]
        with pytest.raises(AuditError, match=r"believes that ours-0 wants \('A', 's.1', 'q1'\)"):
            await audit(cluster)


async def test_audit_detects_duplicate_message() -> None:
    async with healthy_cluster() as cluster:
        await audit(cluster)
        member = cluster.members[0]
        for _ in range(2):
            await member.probers["A"].publish("steady.0", b"A.again")
        await member.steady["A"].flush()
        with pytest.raises(AuditError, match=r"A\.again .* again"):
            await audit(cluster)


async def test_audit_detects_lost_message() -> None:
    async with healthy_cluster() as cluster:
        await audit(cluster)
        cluster.steady_from["A.never-sent"] = Origin(cluster.members[0], "nobody")
        with pytest.raises(AuditError, match="did not come"):
            await audit(cluster)


def test_wildcards_match_whole_tokens() -> None:
    assert matches("w.*.x", "w.1.x") and matches("w.>", "w.1.x") and matches(">", "s.1")
    assert not matches("w.>", "w") and not matches("s.*", "s.1.x") and not matches("s.1", "s.10")
