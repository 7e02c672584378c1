"""Describes the machine and the server that natsfleet is compared with: `python -m bench.report.machine`."""

from __future__ import annotations

import os
import platform
import tempfile
from pathlib import Path

from bench.comparison.history import machine_info
from bench.jetstream import disk
from bench.kit.markdown import format_table
from bench.kit.prerequisites import find_nats_server, nats_server_version


def main() -> None:
    """Print the description."""
    machine, directory = machine_info(), Path(tempfile.gettempdir())
    memory_gib = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    latency_us, rate_mib = disk.fdatasync_seconds(directory) * 1e6, disk.synced_bytes_per_second(directory) / 2**20
    rows = [
        ["Processor", f"{machine['cpu']}, {machine['cores']} cores"],
        ["Memory", f"{memory_gib:.0f} GiB"],
        ["Disk", f"{latency_us:.0f} µs for an `fdatasync`; {rate_mib:.0f} MiB/s with fsyncs"],
        ["Python", platform.python_version()],
        ["nats-server", nats_server_version(find_nats_server())],
    ]
    print(format_table(["Part", "In this run"], rows))


if __name__ == "__main__":
    main()
