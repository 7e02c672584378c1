"""Metrics of replication, the disk, missing servers and expiring credentials. Each node reports its own view."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.metrics_core import HistogramMetricFamily, Metric

from services.monitor.metrics.exposition import ALONE, ROWS_MAX, metric
from services.shared.member.reports import Disk, Group, JetStreamReport, RouterReport


def router_metrics(report: RouterReport) -> Iterator[Metric]:
    """From `NODEZ`."""
    for name, text, value in (
        ("routes_unreachable", "Configured routes without a connection.", len(report.unreachable_routes)),
        ("leafnode_remotes", "Configured connections to hubs.", report.leaf_remotes),
        ("leafnode_remotes_connected", "Established connections to hubs.", report.leaf_remotes_connected),
    ):
        yield metric("gauge", f"natsfleet_{name}", text, [(ALONE, value)])
    soonest = sorted(report.expiries, key=lambda each: each.time_s)[:ROWS_MAX]
    rows = [({"kind": each.kind, "name": each.name}, each.time_s) for each in soonest]
    yield metric("gauge", "natsfleet_expiry_time_seconds", "When a certificate or JWT expires.", rows)


def replication_metrics(report: JetStreamReport) -> Iterator[Metric]:
    """From `GROUPZ`."""
    yield from _disk(report.disk)
    for name, text, value in (
        ("storage_failing", "1 while the disk is full or refuses writes.", bool(report.storage_error)),
        ("store_format", "The finalized stored format.", report.store_format),
    ):
        yield metric("gauge", f"natsfleet_jetstream_{name}", text, [(ALONE, value)])
    elections = [(ALONE, report.elections)]
    yield metric("counter", "natsfleet_jetstream_elections_total", "Elections that this node has won.", elections)
    for meta in report.groups[:1]:
        nodes = [({"node": name}, name in report.reachable) for name in meta.peers]
        yield metric("gauge", "natsfleet_jetstream_node_up", "1 while a member's heartbeats arrive.", nodes)
        quorum = [(ALONE, _has_quorum(meta, report))]
        yield metric("gauge", "natsfleet_jetstream_meta_quorum", "1 while the meta group has a quorum.", quorum)
    yield from _streams(report)


def _has_quorum(group: Group, report: JetStreamReport) -> bool:
    """A node without a replica goes by heartbeats, so a stream whose nodes are all down is still reported."""
    replica = group.replica
    voters = replica.voters if replica is not None and replica.voters else group.peers
    return 2 * sum(name in report.reachable for name in voters) > len(voters) and (
        replica is None or bool(replica.leader)
    )


def _streams(report: JetStreamReport) -> Iterator[Metric]:
    def labels(group: Group) -> dict[str, str]:
        return {"account": group.account, "stream": group.stream}

    # Above the row limit, the streams in trouble are the ones that stay.
    streams = report.groups[1:]
    quorum = sorted(((labels(group), _has_quorum(group, report)) for group in streams), key=lambda row: row[1])
    yield metric("gauge", "natsfleet_stream_quorum", "1 while a stream has a quorum.", quorum[:ROWS_MAX])
    missing, lags = [], []
    for group in streams:
        if group.replica is not None and group.replica.leader == report.name:
            followers = {follower.name: follower for follower in group.replica.followers}
            current = 1 + sum(follower.is_current for follower in followers.values())
            missing.append((labels(group), max(group.configured_replicas - current, 0)))
            lags += [(labels(group) | {"replica": name}, follower.lag) for name, follower in followers.items()]
    for name, text, rows in (
        ("replicas_missing", "Configured replicas that are not current.", missing),
        ("replica_lag_entries", "Raft entries that a follower is behind.", lags),
    ):
        yield metric("gauge", f"natsfleet_stream_{name}", text, sorted(rows, key=lambda row: -row[1])[:ROWS_MAX])


def _disk(disk: Disk) -> Iterator[Metric]:
    for name, text, value in (
        ("disk_bytes", "Size of the store's file system.", disk.total_bytes),
        ("disk_free_bytes", "Free space on the store's file system.", disk.free_bytes),
        ("wal_bytes", "Size of the WAL's open and spare segments.", disk.wal_bytes),
    ):
        yield metric("gauge", f"natsfleet_jetstream_{name}", text, [(ALONE, value)])
    fsync = disk.fsync
    buckets = [*zip(map(str, fsync.bounds_s), fsync.buckets, strict=True), ("+Inf", fsync.count)]
    yield HistogramMetricFamily("natsfleet_jetstream_fsync_seconds", "Latency of WAL fsyncs.", buckets, fsync.sum_s)
