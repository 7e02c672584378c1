"""Tests for flag parsing. `tests/interop` compares more command lines with nats-server."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.cli.flags import FLAGS, CheckConfig, PrintAndExit, Run, SendSignal, parse_command_line
from natsfleet.cli.usage import USAGE, build_tls_help
from natsfleet.shared.config.flags.overrides import FlagOverrides


def _run(line: str) -> FlagOverrides:
    parsed = parse_command_line(line.split())
    assert isinstance(parsed, Run), parsed
    return parsed.flags


@pytest.mark.parametrize(
    ("line", "flags"),
    [
        ("", FlagOverrides()),
        ("-a h -p -1", FlagOverrides(host="h", port=-1)),
        ("--addr=h --port=0x10", FlagOverrides(host="h", port=16)),
        ("-net h -p 010", FlagOverrides(host="h", port=8)),
        ("-n x", FlagOverrides(server_name="x")),
        ("--server_name x --name y", FlagOverrides(server_name="y")),
        ("-P f -m 1 -ms 2", FlagOverrides(pid_file="f", http_port=1, https_port=2)),
        ("-c f -l g", FlagOverrides(config_file="f", log_file="g")),
        ("-D -V", FlagOverrides(debug=True, trace=True)),
        ("-D=false -T=0", FlagOverrides(debug=False, logtime=False)),
        ("-DV", FlagOverrides(debug=True, trace=True)),
        ("-VV", FlagOverrides(trace=True, trace_verbose=True)),
        ("--DVV", FlagOverrides(debug=True, trace=True, trace_verbose=True)),
        ("-s -r udp://h:1", FlagOverrides(syslog=True, remote_syslog="udp://h:1")),
        ("--log_size_limit 5 --max_traced_msg_len 6", FlagOverrides(log_size_limit=5, max_traced_msg_len=6)),
        ("--user a --pass b --auth c", FlagOverrides(user="a", password="b", token="c")),
        ("-sd=DIR", FlagOverrides(store_dir="DIR")),
        (
            "--tls --tlscert a --tlskey b --tlscacert c --tlsverify",
            FlagOverrides(tls=True, tls_cert="a", tls_key="b", tls_ca_cert="c", tls_verify=True),
        ),
        ("--user=", FlagOverrides(user="")),
        ("-p 5 --", FlagOverrides(port=5)),
        ("-js=false --profile 0", FlagOverrides(jetstream=False, profiling_port=0)),
        ("--profile 5", FlagOverrides(profiling_port=5)),
        (
            "--cluster nats://h:1 --cluster_name C --cluster_advertise a:2 --no_advertise --connect_retries 3 -routes nats://b:4",
            FlagOverrides(
                cluster="nats://h:1",
                cluster_name="C",
                cluster_advertise="a:2",
                no_advertise=True,
                connect_retries=3,
                routes="nats://b:4",
            ),
        ),
        ("--cluster_listen nats://h:1", FlagOverrides(cluster="nats://h:1")),
        ("-v=false -h=false -t=false", FlagOverrides()),
    ],
)
def test_flags_are_parsed(line: str, flags: FlagOverrides) -> None:
    assert _run(line) == flags


def test_value_may_start_with_dash() -> None:
    assert _run("--user -p") == FlagOverrides(user="-p")


@pytest.mark.parametrize("line", ["-v", "--version", "version", "-p 5 VERSION", "-t -v", "-v foo"])
def test_version_output_matches_nats_server(line: str) -> None:
    assert parse_command_line(line.split()) == PrintAndExit(stdout="nats-server: v2.15.1\n")


@pytest.mark.parametrize("line", ["-h", "--help", "help", "-D help"])
def test_help_is_printed(line: str) -> None:
    assert parse_command_line(line.split()) == PrintAndExit(stdout=USAGE)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("-zzz", "flag provided but not defined: -zzz"),
        ("-p abc", 'invalid value "abc" for flag -p: parse error'),
        ("-p 99999999999999999999", 'invalid value "99999999999999999999" for flag -p: value out of range'),
        ("-D=maybe", 'invalid boolean value "maybe" for -D: parse error'),
        ("--port", "flag needs an argument: -port"),
        ("---p 5", "bad flag syntax: ---p"),
    ],
)
def test_flag_error_prints_usage_and_exits_0(line: str, message: str) -> None:
    assert parse_command_line(line.split()) == PrintAndExit(stdout=USAGE, stderr=f"{message}\n", code=0)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("foo", 'unrecognized command: "foo"'),
        ("-D true", 'unrecognized command: "true"'),
        ("-t", "must specify [-c, --config] option to check configuration file syntax"),
    ],
)
def test_command_error_prints_to_stderr_and_exits_1(line: str, message: str) -> None:
    assert parse_command_line(line.split()) == PrintAndExit(stderr=f"nats-server: {message}\n", code=1)


def test_signal_flag_precedence() -> None:
    assert parse_command_line(["-sl", "ldm=12*", "-c", "f", "-js"]) == SendSignal(request="ldm=12*")
    assert parse_command_line(["--signal=reload", "-v"]) == PrintAndExit(stdout="nats-server: v2.15.1\n")


class TestCheck:
    def test_t_flag_checks_config(self) -> None:
        assert parse_command_line(["-t", "-c", "f", "-p", "5"]) == CheckConfig(
            flags=FlagOverrides(config_file="f", port=5)
        )


def test_usage_lists_exactly_the_defined_flags() -> None:
    listed: set[str] = set()
    for line in USAGE.splitlines():
        if match := re.match(r"\s+(-\S.*?)(?:  |$)", line):
            listed |= {name.lstrip("-") for name in re.findall(r"(?<!\S)--?[A-Za-z_]+", match[1])}
    assert listed == set(FLAGS)


def test_tls_help_lists_ciphers_and_curves() -> None:
    text = build_tls_help()
    assert "TLS_AES_128_GCM_SHA256\n" in text and "TLS_RSA_WITH_RC4_128_SHA *\n" in text and "X25519MLKEM768" in text


ARGUMENTS = st.one_of(
    st.text(max_size=8), st.sampled_from([f"-{name}" for name in FLAGS] + ["--", "-p=", "5", "-D=", "-c=f", "---"])
)


@given(st.lists(ARGUMENTS, max_size=6))
def test_arbitrary_arguments_never_raise(args: list[str]) -> None:
    assert isinstance(parse_command_line(args), PrintAndExit | SendSignal | CheckConfig | Run)
