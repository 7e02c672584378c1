"""Check the code and the reference pages that `spec/generate.py` writes."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

ROOT = Path(__file__).resolve().parents[3]
COMMANDS = "services/shared/engine/commands.py"
CONVERSIONS = "engine/py/src/conversions.rs"


def generate(root, *arguments):
    return subprocess.run([sys.executable, root / "spec/generate.py", *arguments], capture_output=True, text=True)


def copy_sources(target, *, with_engine=False):
    for folder in ("spec", "engine", "services", "deploy/helm", "docs"):
        shutil.copytree(ROOT / folder, target / folder, ignore=shutil.ignore_patterns("target", "*.so", "corpus"))
    shutil.copy(ROOT / "pyproject.toml", target)
    (target / "natsfleet").symlink_to("services")
    for library in (ROOT / "services").rglob("*.so") if with_engine else ():
        (target / library.relative_to(ROOT)).symlink_to(library)


def replace_text(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def test_generated_files_are_up_to_date() -> None:
    result = generate(ROOT, "--check")
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("path", "pattern", "field", "outdated"),
    [
        (COMMANDS, r"    keep: int = 0\n", "    extra: int = 0\n", [COMMANDS]),
        ("engine/streams/src/api/commands.rs", r"keep: u64,", " extra: u64,", [COMMANDS, CONVERSIONS]),
    ],
    ids=["python", "rust"],
)
def test_field_on_one_side_fails_the_check(tmp_path, path, pattern, field, outdated) -> None:
    copy_sources(tmp_path)
    changed, count = re.subn(pattern, lambda found: found[0] + field, (tmp_path / path).read_text(), count=1)
    assert count == 1
    (tmp_path / path).write_text(changed)
    result = generate(tmp_path, "--check")
    assert result.returncode == 1
    assert result.stderr.splitlines() == [f"{each} is out of date: run python spec/generate.py" for each in outdated]


def test_build_checks_the_code_before_the_engine_is_compiled(tmp_path) -> None:
    copy_sources(tmp_path)
    arguments = re.search(r"spec/generate.py (.*)", (ROOT / "Makefile").read_text())[1].split()
    result = generate(tmp_path, *arguments)
    assert (result.returncode, result.stderr) == (0, "")


def test_reference_follows_the_code(tmp_path) -> None:
    copy_sources(tmp_path, with_engine=True)
    config = tmp_path / "services/shared/config"
    replace_text(config / "schema/fleet.py", "ROUTERS_MAX: Final = 64", "ROUTERS_MAX: Final = 77")
    replace_text(config / "options/node.py", 'parse_routers", Restart())] = 1', 'parse_routers", Logged())] = 3')
    replace_text(tmp_path / "services/tools/upgrade/app.py", "default=600", "default=45")
    replace_text(tmp_path / "services/monitor/metrics/native.py", '{"path": path}', '{"page": path}')
    result = generate(tmp_path, "--check")
    assert result.returncode == 1
    outdated = [line.split()[0].removeprefix("docs/reference/") for line in result.stderr.splitlines()]
    assert outdated == ["options.md", "metrics.md", "commands/rolling-upgrade.md"]
    assert generate(tmp_path).returncode == 0
    options, metrics, command = ((tmp_path / "docs/reference" / name).read_text() for name in outdated)
    assert re.search(r"`routers` \| number \| 3 \| yes \| .* up to 77\.", options)
    assert re.search(r"`--timeout DURATION` .*default: 45", command)
    assert "`natsfleet_http_requests_total{page}`" in metrics


def test_option_without_a_description_fails_the_check(tmp_path) -> None:
    copy_sources(tmp_path, with_engine=True)
    options = tmp_path / "services/shared/config/options/node.py"
    options.write_text(re.sub(r'(?s)(    routers: [^\n]*\n)    """.*?"""\n', r"\1", options.read_text()))
    result = generate(tmp_path, "--check")
    assert result.returncode == 1
    assert "give the field FleetOptions.routers a docstring" in result.stderr


def test_errors_map_to_close_reasons() -> None:
    assert errors.CLOSES[errors.AUTHORIZATION_VIOLATION] is CloseReason.AUTHENTICATION_FAILURE
    assert errors.CLOSES[errors.UNKNOWN_PROTOCOL_OPERATION].text == "Protocol Violation"
    assert errors.INVALID_SUBJECT not in errors.CLOSES


def test_codes_are_stable_and_round_trip() -> None:
    assert CloseReason.CLIENT_CLOSED == 1
    assert CloseReason.PROXY_REQUIRED == 37
    assert CloseReason.MQTT_STORAGE_FAILURE == 38
    assert CloseReason.INTERNAL_ERROR == 39
    assert [CloseReason(code).value for code in range(1, len(CloseReason) + 1)] == list(range(1, 40))


def test_close_reasons_have_valid_websocket_status() -> None:
    assert {reason.ws_status for reason in CloseReason} == {1000, 1001, 1002, 1008, 1009, 1011, 1015}
    assert CloseReason.MAXIMUM_MESSAGE_PAYLOAD_EXCEEDED.ws_status == 1009


def test_subscription_violation_message_format() -> None:
    text = errors.permissions_violation_for_subscription("a.b") + errors.violation_using_queue("q")
    assert text + errors.violation_sid(b"7") == (
        'Permissions Violation for Subscription to "a.b" using queue "q" (sid "7")'
    )
