"""Nodes with two tiers in one bucket, of which one is behind a delay, and what their metrics say."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from bench.comparison.topologies import HOST
from bench.jetstream.deployment import Deployment
from bench.kit.delay_relay import DelayRelay
from bench.kit.servers import LaunchSpec, free_port
from tests.kit.s3_server import BUCKET, S3Server, s3_server

MIB: Final = 1 << 20
GIB: Final = 1 << 30
NEAR: Final = "near"
FAR: Final = "far"
_METRICS_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """The object store, and what a node needs to use it. Each request to the tier `FAR` takes `delay_ms` longer."""

    launch: LaunchSpec
    s3: S3Server
    tiers_config: str
    delay_ms: float

    def deploy(self, *, replicas: int, has_tiers: bool = True) -> Deployment:
        config = self.tiers_config if has_tiers else ""
        return Deployment(self.launch, replicas=replicas, config=config, monitored=True)


@contextmanager
def running_site(command: tuple[str, ...], *, delay_ms: float) -> Iterator[Site]:
    """Run SeaweedFS in a temporary directory. Its key replaces all settings for AWS in this process's environment."""
    with tempfile.TemporaryDirectory(prefix="natsfleet-tiers-") as name:
        directory = Path(name)
        (directory / "s3").mkdir()
        with s3_server(directory / "s3") as s3:
            for variable in [each for each in os.environ if each.startswith("AWS_")]:
                del os.environ[variable]
            os.environ.update(s3.environment)
            far_port = free_port()
            relay = DelayRelay(directory, port=far_port, target=s3.port, round_trip_ms=delay_ms)
            tiers = f"{_format_tier(NEAR, s3.port)}, {_format_tier(FAR, far_port)}"
            launch = LaunchSpec(label="ours", command=command, directory=directory)
            try:
                yield Site(launch=launch, s3=s3, tiers_config=f"fleet {{ tiers {{ {tiers} }} }}\n", delay_ms=delay_ms)
            finally:
                relay.stop()


def _format_tier(name: str, port: int) -> str:
    return f'{name} {{ url: "s3://{BUCKET}/{name}", endpoint: "http://{HOST}:{port}" }}'


def sum_metrics(deployment: Deployment, **labels: str) -> dict[str, float]:
    """Return each tier metric by the end of its name, as the sum of all nodes' series that have these labels."""
    totals: dict[str, float] = {}
    for number in range(len(deployment.servers)):
        page = deployment.fetch(number, "/metrics", _METRICS_TIMEOUT_S).decode()
        lines = [line for line in page.splitlines() if line.startswith("natsfleet_tier_")]
        for family in text_string_to_metric_families("\n".join(lines)):
            for sample in family.samples:
                if labels.items() <= sample.labels.items():
                    name = sample.name.removeprefix("natsfleet_tier_")
                    totals[name] = totals.get(name, 0.0) + sample.value
    return totals
