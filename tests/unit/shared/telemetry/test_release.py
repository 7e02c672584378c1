"""Version constants."""

import tomllib
from pathlib import Path

from natsfleet.shared.telemetry.release import PRODUCT, PRODUCT_VERSION, VERSION_LINE

PROJECT = Path(__file__).resolve().parents[4] / "pyproject.toml"


def test_version_matches_pyproject() -> None:
    project = tomllib.loads(PROJECT.read_text())["project"]
    assert (project["name"], project["version"]) == (PRODUCT, PRODUCT_VERSION)


def test_version_line_matches_nats_server() -> None:
    assert VERSION_LINE == "nats-server: v2.15.1"
