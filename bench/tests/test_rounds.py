"""Generator command lines, server topologies and result parsing."""

from pathlib import Path

import pytest

from bench.comparison.cases import STREAM_SYNCS, all_cases, select
from bench.comparison.rounds import QUICK, Comparison, RoundFailedError, parse_result
from bench.comparison.topologies import build_nodes
from bench.kit.certificate import CertificateFiles, write_certificate
from bench.kit.servers import LaunchSpec, StorageSpec


def comparison(certificate: CertificateFiles | None = None) -> Comparison:
    launch = LaunchSpec(label="ours", command=("server",), directory=Path("folder"), certificate=certificate)
    return Comparison(generator=Path("generator"), ours=launch, theirs=launch, schedule=QUICK)


def command(name: str, certificate: CertificateFiles | None = None) -> list[str]:
    case = select([name], all_cases())[0]
    return comparison(certificate).generator_command(case, ["127.0.0.1:1"], [7, 8])


def test_flow_command_has_duration_and_pids() -> None:
    assert " ".join(command("queue-1x8-128")) == (
        "generator flow --shape queue --subscribers 8 --size 128 --addr 127.0.0.1:1 --server-pids 7,8 "
        "--transport tcp --seconds 0.8 --warmup 0.2"
    )


def test_cluster_load_uses_first_and_last_server() -> None:
    case = select(["route-request-1x1-16"], all_cases())[0]
    argv = comparison().generator_command(case, ["127.0.0.1:1", "127.0.0.1:2"], [7])
    assert " ".join(argv).startswith(
        "generator request --connections 1 --size 16 --addr 127.0.0.1:1 --far-addr 127.0.0.1:2 --server-pids 7 "
    )


def test_route_topology() -> None:
    first, last = build_nodes("route", iter((5, 6)).__next__)
    assert " ".join(first.flags) == "--cluster_name bench --cluster nats://127.0.0.1:5 --server_name n0"
    assert " ".join(last.flags) == (
        "--cluster_name bench --cluster nats://127.0.0.1:6 --server_name n1 --routes nats://127.0.0.1:5"
    )


def test_leafnode_topology() -> None:
    hub, leaf = build_nodes("leaf", iter((5, 6)).__next__)
    assert "port: 5" in hub.config
    assert "nats://127.0.0.1:5" in leaf.config
    assert hub.flags == leaf.flags == ()


def test_gateway_topology() -> None:
    first, last = build_nodes("gateway", iter((5, 6)).__next__)
    assert "name: first" in first.config and "port: 5" in first.config and "gateways" not in first.config
    assert "port: 6" in last.config and '{ name: first, url: "nats://127.0.0.1:5" }' in last.config
    assert first.flags == last.flags == ()


def test_r3_uses_three_servers_and_publishes_to_first() -> None:
    case = select(["js-r3-async-128-always"], all_cases())[0]
    argv = comparison().generator_command(case, ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"], [7])
    assert " ".join(argv).startswith(
        "generator store --in-flight 1000 --replicas 3 --size 128 --addr 127.0.0.1:1 --server-pids 7 "
    )
    routes = "nats://127.0.0.1:5,nats://127.0.0.1:6,nats://127.0.0.1:7"
    assert [node.flags[-1] for node in build_nodes("three", iter((5, 6, 7)).__next__)] == [routes] * 3


def test_sync_interval_is_omitted_by_default() -> None:
    always, default = (StorageSpec(directory=Path("f"), sync=sync).config("ours") for sync in STREAM_SYNCS)
    assert always == 'jetstream { store_dir: "f/ours", sync_interval: always }\n'
    assert default == 'jetstream { store_dir: "f/ours" }\n'


def test_idle_connections_are_counted_not_timed() -> None:
    assert "--seconds" not in command("idle-5000")
    assert "--warmup" not in command("storm")


def test_tls_trusts_the_certificate(tmp_path: Path) -> None:
    files = write_certificate(tmp_path)
    argv = command("tls-pubsub-1x1-128", files)
    assert argv[argv.index("--ca") + 1] == str(files.certificate)
    assert "--ca" not in command("ws-pubsub-1x1-128", files)
    assert files.key.stat().st_mode & 0o077 == 0


def test_generator_error_reports_lost_messages() -> None:
    with pytest.raises(RoundFailedError, match="no progress") as caught:
        parse_result('{"error": "no progress: 1 of 4 messages delivered", "lost": 3}', "")
    assert caught.value.lost == 3


def test_missing_result_reports_output() -> None:
    with pytest.raises(RoundFailedError, match="unknown kind"):
        parse_result("", "unknown kind")


def test_valid_result_is_returned() -> None:
    assert parse_result('{"messages": 3}\n', "") == {"messages": 3}
