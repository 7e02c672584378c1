"""Tests for `natsfleet server`: output, configuration checks, signals and reloads."""

import os
from pathlib import Path

import pytest

from natsfleet.cli.server import Invocation, make_config_reloader, run_server
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options.node import Options
from natsfleet.supervisor.node.plan import options_for_up
from natsfleet.supervisor.reload.result import ReloadError

SERVER = Invocation(program="nats-server", argv=(), environ={})
UP = Invocation(program="natsfleet", argv=(), environ={}, adjust=options_for_up)


def test_version_help_and_errors_exit_early(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_server(["-v"], SERVER) == 0
    assert capsys.readouterr() == ("nats-server: v2.15.1\n", "")
    assert run_server(["--help"], SERVER) == 0
    assert "Usage: nats-server" in capsys.readouterr().out
    assert run_server(["foo"], SERVER) == 1
    assert capsys.readouterr().err == 'nats-server: unrecognized command: "foo"\n'


def test_config_check_output(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    good, bad = tmp_path / "good.conf", tmp_path / "bad.conf"
    good.write_text("port: 4222")
    bad.write_text("prot: 4222")
    assert run_server(["-t", "-c", str(good)], SERVER) == 0
    assert "good.conf is valid (sha256:797533eb" in capsys.readouterr().err
    assert run_server(["-t", "-c", str(bad)], SERVER) == 1
    assert 'unknown field "prot"' in capsys.readouterr().err


def test_signal_failure_exits_1(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_server(["--signal", "reload=abc"], SERVER) == 1
    assert capsys.readouterr().err == "nats-server: invalid pid: abc\n"


def test_invalid_options_fail_before_startup(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_server(["-n", "a b"], SERVER) == 1
    assert capsys.readouterr().err == "nats-server: server name cannot contain spaces\n"


def test_reload_preserves_up_defaults(tmp_path: Path) -> None:
    file = tmp_path / "n.conf"
    file.write_text("max_payload: 100")
    running = options_for_up(Options(config_file=str(file), max_payload_bytes=50))
    reloaded = make_config_reloader(FlagOverrides(config_file=str(file)), UP)(running)
    assert reloaded.options.http_port == 8222
    assert reloaded.options.max_payload_bytes == 100
    assert "Reloaded: max_payload = 100" in reloaded.lines


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("port: 1", "config reload not supported for Port: old=4222, new=1"),
        ("max_payload: 100, max_pending: 50", "max_payload (100) cannot be higher than max_pending (50)"),
        ("prot: 1", 'unknown field "prot"'),
    ],
)
def test_invalid_reload_is_rejected(tmp_path: Path, text: str, reason: str) -> None:
    file = tmp_path / "n.conf"
    file.write_text(text)
    with pytest.raises(ReloadError) as raised:
        make_config_reloader(FlagOverrides(config_file=str(file)), SERVER)(Options(config_file=str(file)))
    assert reason in str(raised.value)


def test_reload_requires_config_file() -> None:
    with pytest.raises(ReloadError, match="can only reload config when a file is provided using -c or --config"):
        make_config_reloader(FlagOverrides(), SERVER)(Options())


def test_version_imports_neither_engine_nor_supervisor(tmp_path: Path) -> None:
    import subprocess
    import sys

    program = (
        "import sys; from natsfleet.cli.main import main; code = main(['server', '-v'])\n"
        "heavy = [n for n in sys.modules if n.startswith(('trio', 'nacl', 'natsfleet.shared.engine', 'natsfleet.router'))]\n"
        "print(code, heavy, 'natsfleet.supervisor.app' in sys.modules)"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=os.getcwd(), capture_output=True, text=True, timeout=20, check=True
    )
    assert result.stdout.splitlines() == ["nats-server: v2.15.1", "0 [] False"]


def test_reload_says_whose_environment_lacks_a_variable(tmp_path: Path) -> None:
    (file := tmp_path / "n.conf").write_text("max_payload: $UNSET")
    with pytest.raises(ReloadError, match=r"can not be found.*the running node's environment"):
        make_config_reloader(FlagOverrides(config_file=str(file)), SERVER)(Options(config_file=str(file)))


@pytest.mark.parametrize(
    ("console", "warns"),
    [
        ('scrapers: ["127.0.0.1"]', True),
        ('scrapers: ["10.0.0.1", "::1"]', True),
        ('scrapers: ["0.0.0.0/0"]', False),
        ('scrapers: ["127.0.0.1"], trusted_proxies: ["127.0.0.1"]', False),
    ],
)
def test_loopback_scraper_without_a_proxy_gets_a_warning(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], console: str, warns: bool
) -> None:
    (file := tmp_path / "n.conf").write_text(f"fleet {{ console {{ require_login: true, {console} }} }}")
    assert run_server(["-t", "-c", str(file)], SERVER) == 0
    assert ("loopback does not count" in capsys.readouterr().err) == warns
