"""Renders the tables of docs/reference/metrics.md from the families that the monitor builds for a sample node."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec
from prometheus_client.metrics_core import Metric
from reference_tables import render_table

from natsfleet.monitor.metrics.native import collect_metrics
from natsfleet.monitor.metrics.views import NativeViews
from natsfleet.shared.linux.usage import RoleUsage

SAMPLE = Path("spec/metrics_sample.json")
"""The monitoring responses of a node that has a series of every metric, with every label."""
SECTIONS = {
    "left out": r"left_out_|metrics_left_out",
    "accounts": r"account_",
    "replication": (
        r"stream_(quorum|replica|move)|raft_|backup_"
        r"|jetstream_(node_up|meta_|elections|groups_|recoveries|disk_|wal_|fsync_|index_|storage_failing)"
    ),
    "tiers": r"tier_",
    "streams": r"stream_",
    "consumers": r"consumer_",
    "JetStream": r"jetstream_",
    "other servers": r"route|gateway_|leafnode_",
    "edge sites": r"site_",
    "the engine": r"engine_",
    "processes": r"process_|internal_errors|long_step",
    "clients": r"connections|subscriptions|received_|sent_|slow_|stale_|mqtt_|login_",
    "the server": r"",
}
"""A metric belongs to the first section whose pattern matches its name after `natsfleet_`."""


def render_metrics(root: Path) -> dict[str, str]:
    """Return the Markdown of each part, by its name."""
    views = msgspec.json.decode((root / SAMPLE).read_bytes(), type=NativeViews)
    usage = RoleUsage(role="router", cpu_s=1, resident_bytes=1, open_fds=1, started_s=1)
    sections: dict[str, list[Metric]] = {section: [] for section in SECTIONS}
    for family in collect_metrics(views, [usage], internal_errors={"monitor": 0}):
        if not family.samples:
            raise ValueError(f"{family.name} has no series: add its data to {SAMPLE}")
        name = family.name.removeprefix("natsfleet_")
        sections[next(section for section, pattern in SECTIONS.items() if re.match(pattern, name))].append(family)
    return {f"metrics of {section}": _render_section(families) for section, families in sections.items()}


def _render_section(families: list[Metric]) -> str:
    families = sorted(families, key=lambda family: family.name)
    return render_table(("Metric", "Meaning"), [(_format_name(each), _describe(each)) for each in families])


def _format_name(family: Metric) -> str:
    """`account_id` is left out, because it accompanies every `account`."""
    labels = dict.fromkeys(label for sample in family.samples for label in sample.labels if label != "account_id")
    name = f"{family.name}_total" if family.type == "counter" else family.name
    return f"`{name}{{{','.join(labels)}}}`" if labels else f"`{name}`"


def _describe(family: Metric) -> str:
    """The name tells a counter from a gauge."""
    return family.documentation + ("" if family.type in ("counter", "gauge") else f" It is a {family.type}.")
