"""Monitoring responses recorded from nats-server, stored in `tests/golden/monitoring`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

GOLDEN_DIR = Path(__file__).resolve().parents[1] / "golden" / "monitoring"


def load_recorded_page(name: str) -> Any:
    """Load a recorded response as JSON."""
    return json.loads((GOLDEN_DIR / f"{name}.json").read_text(encoding="utf-8"))
