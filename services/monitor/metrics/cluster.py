"""Metrics for replication, disk usage, missing servers and expiring credentials, as seen by the local node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from prometheus_client.metrics_core import HistogramMetricFamily, Metric

from natsfleet.monitor.metrics.exposition import Row, counter, gauge
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.shared.system.reports import (
    AccountBackup,
    Disk,
    Group,
    JetStreamReport,
    LongSteps,
    RaftConnection,
    RouterReport,
)

LAG_ENTRIES_MAX: Final = 1000
"""The threshold of the alert `NatsfleetReplicaLagging`."""


def collect_router_metrics(report: RouterReport, limit: ObjectLimit, now_s: float) -> Iterator[Metric]:
    """Yield the metrics derived from a `NODEZ` report."""
    for name, help_text, value in (
        ("routes_unreachable", "Configured routes without a connection.", len(report.unreachable_routes)),
        ("leafnode_remotes", "Configured leafnode remotes.", report.leaf_remotes),
        ("leafnode_remotes_connected", "Connected leafnode remotes.", report.leaf_remotes_connected),
        ("certificate_rejected", "1 while changed certificate files cannot be used.", bool(report.certificate_error)),
    ):
        yield gauge(f"natsfleet_{name}", help_text, value)
    yield counter(
        "natsfleet_login_failures_total",
        "Logins of clients and leafnodes that were refused.",
        report.login_failures.total,
    )
    yield from _collect_long_steps(report.long_steps)
    expiries = sorted(report.expiries, key=lambda expiry: expiry.time_s)
    soonest = limit.select(expiries, lambda expiry: expiry.warning_s < now_s).kept
    rows = [({"kind": expiry.kind, "name": expiry.name}, expiry.time_s) for expiry in soonest]
    yield gauge(
        "natsfleet_expiry_time_seconds",
        "Unix time at which a certificate (CAs included), operator_jwt, account_jwt or leafnode_jwt expires.",
        rows,
    )
    rows = [(labels, expiry.warning_s) for (labels, _), expiry in zip(rows, soonest, strict=True)]
    yield gauge(
        "natsfleet_expiry_warning_time_seconds",
        "Unix time at which the renewal of a certificate or JWT is overdue, and CredentialExpiring fires.",
        rows,
    )
    expected = [({"remote": name}, 1) for name in report.expected_leafnodes]
    yield gauge(
        "natsfleet_leafnode_expected", "1 for each edge site that has joined or is in expected_leafnodes.", expected
    )
    revoked = [({"remote": name}, 1) for name in report.revoked_leafnodes]
    yield gauge("natsfleet_leafnode_revoked", "An edge site that was revoked within two days; always 1.", revoked)


def _collect_long_steps(totals: list[LongSteps]) -> Iterator[Metric]:
    rows = [({"role": each.role.removesuffix("_node"), "thread": each.thread}, each) for each in totals]
    steps = [(labels, each.steps) for labels, each in rows]
    yield counter(
        "natsfleet_long_steps_total", "Long steps, by thread: control_plane, forwarding or stream_worker.", steps
    )
    durations = [(labels, each.duration_s) for labels, each in rows]
    yield counter("natsfleet_long_step_seconds_total", "CPU and blocked time of long steps.", durations)


def collect_replication_metrics(report: JetStreamReport, limit: ObjectLimit) -> Iterator[Metric]:
    """Yield the metrics derived from a `GROUPZ` report."""
    yield from _collect_disk(report.disk)
    encryption = report.encryption
    for name, help_text, value in (
        ("storage_failing", "1 if the disk is full, failing, slow or hung.", bool(report.storage_error)),
        ("store_format", "Finalized store format version.", report.store_format),
        (
            "upgrade_unfinalized",
            "1 if all online nodes read a later stored format than the one in use.",
            report.can_finalize,
        ),
        ("domain_split", "1 if this node's streams are apart from the others of its domain.", report.is_split),
        ("encryption_pending", "1 until all files are authenticated under the current key.", encryption.is_pending),
        ("encryption_pending_streams", "Streams whose files remain to be rewritten.", encryption.streams_pending),
    ):
        yield gauge(f"natsfleet_jetstream_{name}", help_text, value)
    yield counter(
        "natsfleet_jetstream_authentication_failures_total",
        "Encrypted files that failed authentication.",
        encryption.authentication_failures,
    )
    yield counter(
        "natsfleet_jetstream_elections_total",
        "Raft elections won by this node, leadership transfers included.",
        report.elections,
    )
    stale = [({"reason": "no-leader"}, report.reads.no_leader), ({"reason": "mirror"}, report.reads.mirror)]
    yield counter(
        "natsfleet_jetstream_stale_reads_total",
        "Direct gets answered as possibly stale, by reason: no-leader or mirror.",
        stale,
    )
    yield counter(
        "natsfleet_jetstream_refused_reads_total", "Direct gets refused with 503 or 429.", report.reads.refused
    )
    yield from _collect_raft_connections(limit.select(report.raft_connections).kept)
    yield from _collect_backups(report.backups)
    for meta in report.groups[:1]:
        nodes = [({"node": name}, name in report.reachable) for name in meta.peers]
        yield gauge(
            "natsfleet_jetstream_node_up", "1 while the heartbeats of a member of the meta group arrive.", nodes
        )
        yield gauge(
            "natsfleet_jetstream_meta_quorum", "1 while the meta group has a quorum.", _has_quorum(meta, report)
        )
    yield from _collect_streams(report, limit)


def _collect_raft_connections(connections: list[RaftConnection]) -> Iterator[Metric]:
    rows = [({"remote": each.remote, "cid": str(each.cid)}, each) for each in connections]
    received = [(labels, each.received_bytes) for labels, each in rows]
    yield counter("natsfleet_raft_connection_received_bytes_total", "Bytes received over a Raft connection.", received)
    sent = [(labels, each.sent_bytes) for labels, each in rows]
    yield counter("natsfleet_raft_connection_sent_bytes_total", "Bytes sent over a Raft connection.", sent)


def _collect_backups(backups: list[AccountBackup]) -> Iterator[Metric]:
    ages = [({"account": each.account}, each.age_s) for each in backups if each.has_backup]
    yield gauge("natsfleet_backup_age_seconds", "Time since an account's last good backup.", ages)
    overdue = [({"account": each.account}, each.is_overdue) for each in backups]
    yield gauge(
        "natsfleet_backup_overdue", "1 if an account has had no backup within 1.5 times backup_interval.", overdue
    )


def _has_quorum(group: Group, report: JetStreamReport) -> bool:
    """Return whether the group has a quorum.

    A node with no replica relies on heartbeats, so it can report a stream whose nodes are all down.
    """
    replica = group.replica
    voters = replica.voters if replica is not None and replica.voters else group.peers
    return 2 * sum(name in report.reachable for name in voters) > len(voters) and (
        replica is None or bool(replica.leader)
    )


def _collect_streams(report: JetStreamReport, limit: ObjectLimit) -> Iterator[Metric]:
    def labels(group: Group) -> dict[str, str]:
        return {"account": group.account, "stream": group.stream}

    streams = [group for group in report.groups[1:] if not group.is_account_removed]
    quorum = limit.select(((labels(group), _has_quorum(group, report)) for group in streams), lambda row: not row[1])
    yield gauge("natsfleet_stream_quorum", "1 while a stream has a quorum.", quorum.kept)
    blocked = limit.select(((labels(group), bool(group.move_obstacle)) for group in streams), lambda row: row[1])
    yield gauge(
        "natsfleet_stream_move_blocked", "1 while a move waits for a server that is down or missing.", blocked.kept
    )
    missing, lags = list[Row](), list[Row]()
    for group in streams:
        if group.replica is not None and group.replica.leader == report.name:
            followers = {follower.name: follower for follower in group.replica.followers}
            current = 1 + sum(follower.is_current for follower in followers.values())
            missing.append((labels(group), max(group.configured_replicas - current, 0)))
            lags += [(labels(group) | {"replica": name}, follower.lag) for name, follower in followers.items()]
    missing = limit.select(missing, lambda row: row[1] > 0).kept
    yield gauge("natsfleet_stream_replicas_missing", "Configured replicas that are absent or not current.", missing)
    lags = limit.select(sorted(lags, key=lambda row: -row[1]), lambda row: row[1] > LAG_ENTRIES_MAX).kept
    yield gauge("natsfleet_stream_replica_lag_entries", "Follower lag in Raft entries.", lags)


def _collect_disk(disk: Disk) -> Iterator[Metric]:
    for name, help_text, value in (
        ("disk_bytes", "Size of the store's file system.", disk.total_bytes),
        ("disk_free_bytes", "Free space on the store's file system.", disk.free_bytes),
        ("wal_bytes", "Size of the WAL's open and spare segments.", disk.wal_bytes),
        ("index_cache_bytes", "Size of the loaded indexes that can be evicted.", disk.index_cache_bytes),
    ):
        yield gauge(f"natsfleet_jetstream_{name}", help_text, value)
    yield counter(
        "natsfleet_jetstream_index_loads_total",
        "Index files read into the cache; thousands per second mean that it is too small.",
        disk.index_loads,
    )
    fsync = disk.fsync
    buckets = [*zip(map(str, fsync.bounds_s), fsync.buckets, strict=True), ("+Inf", fsync.count)]
    yield HistogramMetricFamily("natsfleet_jetstream_fsync_seconds", "Latency of WAL fsyncs.", buckets, fsync.sum_s)
