"""Tests for `--signal` parsing, target selection and delivery."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from natsfleet.cli.signal_command import SignalCommandError, SignalRequest, parse_request, resolve_targets, send_signal


def test_parse_command_with_optional_target() -> None:
    assert parse_request("reload") == SignalRequest(command="reload", target="")
    assert parse_request("ldm=12*") == SignalRequest(command="ldm", target="12*")


def test_second_equals_sign_is_rejected() -> None:
    with pytest.raises(SignalCommandError, match=r"^invalid signal parameters: \[2\]$"):
        parse_request("reload=1=2")


@pytest.mark.parametrize(
    ("target", "running", "expected"),
    [
        ("12", [], [12]),
        ("", [7], [7]),
        ("*", [7, 8], [7, 8]),
        ("1*", [12, 13, 7], [12, 13]),
        ("9*", [12], []),
    ],
)
def test_targets_are_resolved(target: str, running: list[int], expected: list[int]) -> None:
    assert resolve_targets(target, running=running) == expected


@pytest.mark.parametrize(
    ("target", "running", "text"),
    [
        ("abc", [], "invalid pid: abc"),
        ("a*", [1], "invalid pid: a"),
        ("-+5", [], "invalid pid: -+5"),
        ("-1", [], "invalid pid: -1"),
        ("0", [], "invalid pid: 0"),
        ("", [], "no nats-server processes running"),
        ("*", [], "no nats-server processes running"),
        ("", [1, 2], "multiple nats-server processes running:\n1\n2"),
    ],
)
def test_unresolvable_targets_are_rejected(target: str, running: list[int], text: str) -> None:
    with pytest.raises(SignalCommandError) as raised:
        resolve_targets(target, running=running)
    assert str(raised.value) == text


def test_signal_via_pid_file(tmp_path: Path) -> None:
    process = subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE)
    pid_file = tmp_path / "n.pid"
    pid_file.write_text(f"{process.pid}\n")
    send_signal(f"stop={pid_file}")
    assert process.wait(timeout=10) == -signal.SIGKILL
    assert process.stdin is not None
    process.stdin.close()


def test_missing_process_is_reported() -> None:
    with pytest.raises(SignalCommandError) as raised:
        send_signal("reload=4194305")
    assert str(raised.value) == '\nsignal "reload" 4194305: no such process'


def test_unknown_command_is_rejected() -> None:
    with pytest.raises(SignalCommandError, match=r'^unknown signal "bogus"$'):
        send_signal(f"bogus={os.getpid()}")
