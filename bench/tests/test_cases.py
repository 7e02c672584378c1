"""Benchmark case names and their generator arguments."""

import itertools
import re
from pathlib import Path

import pytest

from bench.comparison.cases import CIPHERS, SIZES, STREAM_SIZES, STREAM_SYNCS, TOPOLOGY_SIZES, all_cases, select
from bench.comparison.features import GO_CLIENT
from bench.jetstream.comparison import WORKLOADS
from bench.kit.prerequisites import REPOSITORY
from bench.kit.servers import StorageSpec

SHAPES = (
    "pub-1",
    "pubsub-1x1",
    "fanout-1x16",
    "fanout-1x64",
    "fanin-16x1",
    "pairs-8x8",
    "queue-1x8",
    "subjects-10k",
    "tls-pubsub-1x1",
    "ws-pubsub-1x1",
)
WORKLOAD_CASES = (
    "api-{}-account-info",
    "api-{}-stream-info",
    "api-{}-consumer-info",
    "api-{}-message-get",
    "api-{}-stream-by-subject",
    "api-{}-list-streams",
    "api-{}-create-stream",
    "api-{}-create-delete-consumer",
    "cli-{}-pub-sync-128",
    "cli-{}-pub-sync-32x128",
    "kv-{}-update-1",
    "kv-{}-update-16",
    "cli-{}-pub-async-1024",
    "cli-{}-pub-async-65536",
    "cli-{}-kv-put",
    "cli-{}-kv-get",
    "cli-{}-object-put",
    "cli-{}-object-get",
    "read-{}-kv-watch",
    "read-{}-cold-backlog",
    "memory-{}-node",
    "memory-{}-monitored",
)
FEATURE_CASES = {
    "bench-r1": "pub-subjects pub-ids pub-atomic pub-fast pull",
    "go-r1": (
        "publish consume headers message-ids ttl compression filters consumers work-queue dead-letters mirror sources "
        "objects watches"
    ),
    "tls-r1": "publish consume",
    "ws-r1": "publish consume",
    "aes-r1": "publish consume",
}


def test_all_cases_are_listed_once() -> None:
    expected = {f"{shape}-{size}" for shape in SHAPES for size in SIZES}
    expected |= {f"route-{shape}-{size}" for shape in ("1x1", "8x8") for size in TOPOLOGY_SIZES}
    expected |= {f"{topology}-1x1-{size}" for topology in ("leaf", "gateway") for size in TOPOLOGY_SIZES}
    expected |= {"route-request-1x1-16", "leaf-request-1x1-16", "gateway-request-1x1-16", "route-interest-100k"}
    expected |= {"request-1x1-16", "request-64x1-16", "idle-5000", "storm", "startup"}
    expected |= {
        f"js-{replication}-{mode}-{size}-{sync}"
        for replication in ("r1", "r3")
        for mode in ("sync", "async")
        for size in STREAM_SIZES
        for sync in STREAM_SYNCS
    }
    expected |= {f"js-{variant}-{size}" for variant in (*CIPHERS, "memory", "pull", "push") for size in STREAM_SIZES}
    expected |= {name.format(replication) for name in WORKLOAD_CASES for replication in ("r1", "r3")}
    expected |= {f"mqtt-qos0-{shape}-{size}" for shape in ("1x1", "50x50") for size in STREAM_SIZES}
    expected |= {f"mqtt-qos1-50x50-{mode}-128-{sync}" for mode in ("sync", "async") for sync in STREAM_SYNCS}
    expected |= {"stamped-pubsub-1x1-128", "stamped-subjects-10k-128"}
    expected |= {"mqtt-qos1-50-stream-128-default", "mqtt-sessions-10000", "mqtt-subscribes-2000"}
    for group, loads in FEATURE_CASES.items():
        expected |= {f"{group}-{load}-{size}" for load in loads.split() for size in (128, 16384)}
    expected |= {f"go-r3-{load}-128" for load in ("message-ids", "work-queue", "mirror", "watches")}
    expected.add("go-r1-counters")
    names = [case.name for case in all_cases()]
    assert set(names) == expected
    assert len(names) == len(expected)


def test_every_workload_has_a_case_and_every_such_case_a_workload() -> None:
    assert {case.workload for case in all_cases()} - {""} == set(WORKLOADS)


def test_go_client_has_exactly_the_loads_of_the_cases() -> None:
    source = (REPOSITORY / "bench" / "go_client" / "main.go").read_text()
    loads = re.findall(r'^\t"([a-z-]+)": ', source, re.MULTILINE)
    assert set(loads) == {feature.load for feature in GO_CLIENT}


def test_cases_that_share_servers_are_consecutive_and_have_one_topology() -> None:
    cases = [case for case in all_cases() if case.workload]
    runs = {group: list(run) for group, run in itertools.groupby(cases, key=lambda case: case.server_group)}
    assert [case for run in runs.values() for case in run] == cases
    assert {case.replicas for case in runs["api-r3-"]} == {3}
    assert {case.replicas for case in runs["api-r1-"]} == {1}


def test_payload_size_matches_name() -> None:
    for case in all_cases():
        if "--size" in case.load:
            assert case.load[case.load.index("--size") + 1] in case.name.split("-")[-2:]


def test_transport_matches_name() -> None:
    for case in all_cases():
        first = case.name.partition("-")[0]
        assert case.transport == (first if first in ("tls", "ws", "mqtt") else "tcp")


def test_topology_matches_name() -> None:
    for case in all_cases():
        first = case.name.partition("-")[0]
        expected = "three" if "-r3-" in case.name else first if first in ("route", "leaf", "gateway") else None
        assert case.topology == expected


def test_sync_mode_matches_name() -> None:
    for case in all_cases():
        uses_jetstream = case.name.startswith(("js-", "mqtt-")) or case.name.split("-")[1:2] in (["r1"], ["r3"])
        assert (case.sync is not None) == uses_jetstream
        assert (case.sync == "always") == case.name.endswith("-always")


def test_cipher_matches_name() -> None:
    for case in all_cases():
        assert case.cipher == "".join(part for part in case.name.split("-") if part in CIPHERS)
    assert "cipher: aes" in StorageSpec(directory=Path("f"), sync="default", cipher="aes").config("ours")


def test_select_supports_globs_and_keeps_order() -> None:
    chosen = select(["storm", "pub-1-*"], all_cases())
    assert [case.name for case in chosen] == [f"pub-1-{size}" for size in SIZES] + ["storm"]
    assert select([], all_cases()) == all_cases()


def test_unknown_case_error_lists_available_cases() -> None:
    with pytest.raises(LookupError, match=r"'pub-9'.*pub-1-16"):
        select(["storm", "pub-9"], all_cases())
