"""Validate the example configurations with `-t`, and the files that the deployment examples refer to."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.identity.nkeys import KeyKind, generate, public_key
from tests.kit.certificates import CertificateAuthority
from tests.kit.servers import find_nats_server, server_environment

ROOT = Path(__file__).resolve().parents[3]
CONFIGS = sorted((ROOT / "deploy" / "configs").glob("*.conf"))
CHECK_TIMEOUT_S = 30.0
VARIABLES = dict.fromkeys(("NODE_NAME", "DATA_DIR", "NATS_TOKEN"), "x") | dict.fromkeys(
    ("CLIENT_ADVERTISE", *(f"{name}_LISTEN" for name in ("CLIENT", "MONITOR", "CLUSTER", "LEAFNODE"))),
    "127.0.0.1:1",
)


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
        "NATS_ROUTE_PASSWORD": "r",
        "SHOP_PASSWORD": "s",
        "SENSOR_NKEY": public_key(generate(KeyKind.USER, entropy=os.urandom(32))),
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
    result = check([sys.executable, "-m", "natsfleet.cli.main", "server"], config, authority)
    assert result.returncode == 0, result.stderr
    assert len(result.stderr.splitlines()) == 1, "only the verdict is printed"


def test_cluster_and_site_files_replace_no_setting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    init = ["init", str(tmp_path), "--routes", "n1:6222", "--leafnodes", "n1:7422", "--operator"]
    subprocess.run([sys.executable, "-m", "natsfleet.cli.main", *init], cwd=ROOT, check=True, timeout=CHECK_TIMEOUT_S)
    plain = tmp_path / "plain"
    init = ["init", str(plain), *init[2:-1]]
    subprocess.run([sys.executable, "-m", "natsfleet.cli.main", *init], cwd=ROOT, check=True, timeout=CHECK_TIMEOUT_S)
    generated = [path.name for path in tmp_path.rglob("*")]
    assert not [name for name in generated if re.search("edge|leafnode", name)], "no credential for sites"
    for source in [
        *ROOT.glob("deploy/cluster/node*.conf"),
        *ROOT.glob("deploy/*/operator.conf"),
        *ROOT.glob("deploy/site/*.conf"),
    ]:
        directory = tmp_path if source.stem == "operator" else plain
        shutil.copytree(source.parent, directory / source.parent.name, dirs_exist_ok=True)
        monkeypatch.chdir(directory)
        loaded = load_options(
            flags=FlagOverrides(config_file=f"{source.parent.name}/{source.name}"),
            environ=VARIABLES,
            read_file=lambda path: Path(path).read_bytes(),
        )
        assert (loaded.warnings, loaded.options.file_warnings) == ((), ()), source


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


def test_git_ignores_the_keys_that_the_production_guide_puts_into_the_checkout(tmp_path: Path) -> None:
    names = sorted(set(re.findall(r"[\w/-]+\.pem", (ROOT / "docs/howto/production.md").read_text())))
    keys = [name for name in names if "key" in name]
    (tmp_path / ".gitignore").write_bytes((ROOT / ".gitignore").read_bytes())
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    ignored = subprocess.run(["git", "check-ignore", *keys], cwd=tmp_path, capture_output=True, text=True).stdout
    assert "nats-key.pem" in keys and ignored.split() == keys


def test_compose_and_systemd_files_exist() -> None:
    compose = (ROOT / "docker-compose.yml").read_text()
    assert "dockerfile: deploy/Dockerfile" in compose
    assert os.access(ROOT / "deploy" / "systemd" / "natsfleet.service", os.R_OK)
