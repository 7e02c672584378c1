"""The benchmark of a cloud's delays runs, and its routes have the delay."""

import sys
from pathlib import Path

from bench.cloud.__main__ import Setting, measure
from bench.kit.servers import LaunchSpec


def test_replicated_publish_takes_at_least_the_round_trip(tmp_path):
    command = (str(Path(sys.executable).with_name("natsfleet")), "server")
    launch = LaunchSpec(label="ours", command=command, directory=tmp_path, round_trip_ms=20)
    means_ms = measure(launch, Setting("ours", has_relaxed_streams=True), replicas=3, count=3)
    assert means_ms["publish"] >= 20 and len(means_ms) == 11
