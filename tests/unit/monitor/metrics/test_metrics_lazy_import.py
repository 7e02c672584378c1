"""Check that the metrics library is not imported before the first scrape."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[4]


def test_monitor_starts_without_prometheus_client() -> None:
    program = "import sys, natsfleet.monitor.app; print('prometheus_client' in sys.modules)"
    result = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert result.stdout == "False\n"
