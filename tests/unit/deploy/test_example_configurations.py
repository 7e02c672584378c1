"""Validate the example configurations with `-t`, and the files that the deployment examples refer to."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.servers import find_nats_server, server_environment

ROOT = Path(__file__).resolve().parents[3]
CONFIGS = sorted((ROOT / "deploy" / "configs").glob("*.conf"))
CHECK_TIMEOUT_S = 30.0


def check(program: list[str], config: Path, authority: CertificateAuthority) -> subprocess.CompletedProcess[str]:
    """Run `-t` with the environment variables that the examples use."""
    certificate = authority.issue_server()
    environment = server_environment() | {
        "TLS_CERT": str(certificate.cert_file),
        "TLS_KEY": str(certificate.key_file),
        "TLS_CA": str(authority.ca_file),
        "BILLING_PASSWORD": "b",
        "WATCH_PASSWORD": "w",
        "PAGE_PASSWORD": "p",
        "BACKEND_PASSWORD": "q",
        "NATS_TOKEN": "t",
        "NODE_NAME": "n1",
    }
    return subprocess.run(
        [*program, "-t", "-c", str(config)],
        env=environment,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=CHECK_TIMEOUT_S,
    )


def test_example_configs_exist() -> None:
    assert CONFIGS


@pytest.mark.parametrize("config", CONFIGS, ids=lambda path: path.stem)
def test_example_is_valid(config: Path, authority: CertificateAuthority) -> None:
    result = check([sys.executable, "-m", "services.cli.main", "server"], config, authority)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("config", CONFIGS, ids=lambda path: path.stem)
def test_nats_server_rejects_only_fleet_block(config: Path, authority: CertificateAuthority) -> None:
    result = check([find_nats_server()], config, authority)
    text = config.read_text()
    has_fleet_block = "\nfleet {" in text or '\ninclude "service.conf"' in text
    assert (result.returncode, 'unknown field "fleet"' in result.stderr) == (int(has_fleet_block), has_fleet_block), (
        result.stderr
    )


def test_dockerfile_sources_are_in_build_context() -> None:
    dockerfile = (ROOT / "deploy" / "Dockerfile").read_text()
    build_context = {line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if line.startswith("!")}
    copies = [line.split()[1:-1] for line in dockerfile.splitlines() if line.startswith("COPY ")]
    for source in (word for words in copies for word in words):
        assert (ROOT / source).exists(), f"the image copies {source}, which does not exist"
        assert any(source == entry or source.startswith(f"{entry}/") for entry in build_context), (
            f".dockerignore hides {source}"
        )


def test_compose_and_systemd_files_exist() -> None:
    compose = (ROOT / "docker-compose.yml").read_text()
    assert "dockerfile: deploy/Dockerfile" in compose
    assert os.access(ROOT / "deploy" / "systemd" / "natsfleet.service", os.R_OK)
