"""An idle follower reports the same about a stream and its consumers as the leader, in `/jsz` and in the metrics."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import trio
from prometheus_client.parser import text_string_to_metric_families

from tests.kit.dead_letters import TARGET_KEY
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.key_order import ORDER_KEY
from tests.kit.monitoring import get
from tests.kit.raw_client import Message

Report = dict[str, Any]
"""The values of a node, by the path of the field or the name and labels of the metric."""

LEADER_ONLY: Final = re.compile(
    r"\.(num_waiting|push_bound|pinned_client_id|pinned_ts)$"  # the leader's clients
    r"|\.replicas\.\w+\.(current|active|lag|offline)$"  # its followers
    r"|\.(mirror|sources\.\w+)\.(lag|active|error\.\w+)$|\.dead_letters\.\w+\.error$"  # its links to other streams
    r"|^jetstream_(consumer_num_waiting|stream_(mirror|source)_(lag|active_duration_ns))\b"
)
"""Only a leader knows these. A follower leaves them out, or reports one of `UNKNOWN`."""
UNKNOWN: Final = (None, 0, -1, "", "0001-01-01T00:00:00Z")
CLOCK_READINGS: Final = re.compile(r"\.(ts|leader_since|pause_remaining)$|^jetstream_consumer_last_\w+_seconds\b")
"""Each node reads its own clock for these."""
NOT_STORED: Final = re.compile(r"\.last_active$|^jetstream_consumer_last_\w+_seconds\b")
"""No checkpoint has these, so a node that has restarted lacks them until the next delivery or ack."""
NODE_LABELS: Final = re.compile(r"server_\w+|is_\w+_leader|meta_leader")

STREAMS: Final[dict[str, dict[str, Any]]] = {
    "LIMITS": {"max_msgs": 40, "allow_rollup_hdrs": True},
    "KEYS": {"max_msgs_per_subject": 2, "storage": "memory"},
    "QUEUE": {"retention": "workqueue"},
    "INTEREST": {"retention": "interest"},
}
COPIES: Final[dict[str, dict[str, Any]]] = {
    "DEAD": {},
    "FULL": {"max_bytes": 10, "discard": "new"},
    "MIRROR": {"subjects": [], "mirror": {"name": "LIMITS", "filter_subject": "LIMITS.a"}},
    "SOURCED": {
        "sources": [{"name": "LIMITS"}, {"name": "KEYS", "subject_transforms": [{"src": "KEYS.*", "dest": "k.$1"}]}]
    },
}
CONSUMERS: Final[dict[tuple[str, str], dict[str, Any]]] = {
    ("LIMITS", "explicit"): {"max_deliver": 2},
    ("LIMITS", "all"): {"ack_policy": "all", "filter_subjects": ["LIMITS.a", "LIMITS.b"]},
    ("LIMITS", "none"): {"ack_policy": "none", "filter_subject": "LIMITS.c"},
    ("LIMITS", "ordered"): {"metadata": {ORDER_KEY: "subject"}},
    ("LIMITS", "later"): {"deliver_policy": "by_start_sequence", "opt_start_seq": 25},
    ("KEYS", "last"): {"deliver_policy": "last_per_subject", "filter_subject": "KEYS.*"},
    ("KEYS", "pinned"): {"priority_groups": ["g"], "priority_policy": "pinned_client"},
    ("QUEUE", "letters"): {"filter_subject": "QUEUE.a", "max_deliver": 2, "metadata": {TARGET_KEY: "DEAD"}},
    ("QUEUE", "stuck"): {"filter_subject": "QUEUE.b", "max_deliver": 1, "metadata": {TARGET_KEY: "FULL"}},
    ("INTEREST", "explicit"): {},
    ("INTEREST", "none"): {"ack_policy": "none", "filter_subject": "INTEREST.a"},
    ("SOURCED", "explicit"): {},
}
PUSH_CONSUMERS: Final[dict[tuple[str, str], dict[str, Any]]] = {
    ("LIMITS", "push"): {"deliver_subject": "pushed.limits", "max_ack_pending": 5},
    ("KEYS", "push"): {"deliver_subject": "pushed.keys", "ack_policy": "none"},
}
ACKS: Final = (b"+ACK", b"+ACK", b"+ACK", b"-NAK", b"-NAK", b'-NAK {"delay":3600000000000}', b"+TERM", b"+WPI", b"")
HOUR_NS: Final = 3600 * 10**9


def flatten(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(value, list):
        value = {
            each["name"] if isinstance(each, dict) and "name" in each else at: each for at, each in enumerate(value)
        }
    if isinstance(value, dict) and value:
        for key, each in value.items():
            yield from flatten(each, f"{path}.{key}")
    else:
        yield path, value


async def scrape(cluster: JetStreamCluster, node: str) -> dict[str, Report]:
    """Return a node's reports by stream."""
    server = cluster.servers[node]
    jsz = (await get(server, "/jsz?consumers=true&config=true&raft=true&direct-consumers=true")).json()
    streams = [stream for account in jsz.get("account_details", ()) for stream in account.get("stream_detail", ())]
    reports = {stream["name"]: dict(flatten(stream, "")) for stream in streams}
    for family in text_string_to_metric_families((await get(server, "/metrics?names=exporter")).text):
        for name, labels, value, *_ in family.samples:
            if labels.get("stream_name") in reports:
                shared = {key: text for key, text in sorted(labels.items()) if not NODE_LABELS.fullmatch(key)}
                reports[labels["stream_name"]][f"{name} {shared}"] = value
    return reports


def compare(leader: Report, follower: Report, *, has_restarted: bool) -> Iterator[str]:
    for key in sorted(leader.keys() | follower.keys()):
        expected, reported = leader.get(key), follower.get(key)
        if LEADER_ONLY.search(key):
            is_right = reported in UNKNOWN
        elif has_restarted and NOT_STORED.search(key) and None in (expected, reported):
            is_right = True
        elif CLOCK_READINGS.search(key):
            is_right = (expected is None) == (reported is None)
        else:
            is_right = expected == reported
        if not is_right:
            yield f"{key} is {reported!r}, and {expected!r} on the leader"


async def expect_equal_reports(cluster: JetStreamCluster, *, has_restarted: bool = False) -> None:
    differences: list[str] = []

    async def is_equal() -> bool:
        nodes = {node: await scrape(cluster, node) for node in cluster.names}
        differences.clear()
        for stream in STREAMS | COPIES:
            reports = {node: each.get(stream, {}) for node, each in nodes.items()}
            leader = next((node for node, each in reports.items() if each.get(".cluster.leader") == node), None)
            if leader is None or not any(key.startswith("jetstream_stream_") for key in reports[leader]):
                differences.append(f"{stream} has no leader with metrics")
                continue
            for node in reports.keys() - {leader}:
                found = compare(reports[leader], reports[node], has_restarted=has_restarted)
                differences.extend(f"{stream} on {node}: {text}" for text in found)
        return not differences

    try:
        await eventually(is_equal, within_s=20, what="equal reports")
    except AssertionError as error:
        error.add_note("\n".join(differences))
        raise


async def fetch(js: JetStreamClient, stream: str, consumer: str, batch: int) -> list[Message]:
    """Return what a consumer delivers without waiting. A consumer that is held back does not answer."""
    request = {
        "batch": batch,
        "no_wait": True,
        "expires": 20_000_000,
        **({"group": "g"} if consumer == "pinned" else {}),
    }
    await js.pull(stream, consumer, request)
    messages: list[Message] = []
    with trio.move_on_after(1):
        while len(messages) < batch and (message := await js.client.expect_message()).reply:
            messages.append(message)
    return messages


async def work(cluster: JetStreamCluster, rng: random.Random) -> None:
    """Publish, consume and remove messages. All nodes are scraped in between, which fills their caches."""
    async with cluster.client("n1") as js:
        for stream in STREAMS:
            for _ in range(15):
                assert "seq" in await js.publish(f"{stream}.{rng.choice('abc')}")
        for node in cluster.names:
            await scrape(cluster, node)
        for stream, consumer in CONSUMERS:
            for _ in range(2):
                for message in await fetch(js, stream, consumer, rng.randint(2, 5)):
                    if (ack := rng.choice(ACKS)) and consumer != "none":
                        await js.ack(message, ack)
                        if ack == b"+ACK" and rng.random() < 0.3:
                            await js.ack(message)
        for stream in STREAMS:
            state = await js.state(stream)
            seq = rng.randint(state["first_seq"], max(state["first_seq"], state["last_seq"]))
            await js.api_unchecked(f"STREAM.MSG.DELETE.{stream}", seq=seq, no_erase=rng.random() < 0.5)
            purge = rng.choice([{"filter": f"{stream}.b"}, {"keep": 8}, {"seq": state["first_seq"] + 3}])
            await js.api(f"STREAM.PURGE.{stream}", **purge)
        await js.publish("LIMITS.c", b"rollup", "Nats-Rollup: sub")


async def test_idle_followers_report_what_the_leader_reports(tmp_path: Path) -> None:
    rng = random.Random(1)
    async with jetstream_cluster(tmp_path, more='http: "127.0.0.1:-1"') as cluster:
        async with cluster.client("n1") as js, cluster.client("n1") as subscriber:
            for name, config in (STREAMS | COPIES).items():
                await js.create_stream_when_ready(name, num_replicas=3, **config)
            for key in "aabc":
                await js.publish(f"KEYS.{key}")
            await subscriber.client.subscribe("pushed.*")
            for (stream, name), config in (CONSUMERS | PUSH_CONSUMERS).items():
                timer = {} if config.get("ack_policy") == "none" else {"ack_wait": HOUR_NS}
                await js.create_consumer(stream, name, **timer, **config)
            await js.create_consumer("LIMITS", "paused")
            await js.api("CONSUMER.PAUSE.LIMITS.paused", pause_until="2100-01-01T00:00:00Z")
            await expect_equal_reports(cluster)
            await work(cluster, rng)
            await expect_equal_reports(cluster)

            for stream in STREAMS | COPIES:
                leader = (await cluster.cluster_info(stream, via="n1"))["leader"]
                await cluster.transfer_leadership(stream, to="n3" if leader == "n2" else "n2", via="n1")
            await js.create_consumer("INTEREST", "explicit", ack_wait=HOUR_NS, filter_subject="INTEREST.b")
            await js.api("CONSUMER.RESET.LIMITS.all")
            await work(cluster, rng)
            await expect_equal_reports(cluster)

        await cluster.stop("n2")
        await cluster.start("n2")
        await cluster.kill("n3")
        await cluster.start("n3")
        for stream in STREAMS | COPIES:
            await cluster.wait_caught_up(stream, via="n1")
        await expect_equal_reports(cluster, has_restarted=True)
        await work(cluster, rng)
        async with cluster.client("n1") as js:
            await js.api("STREAM.PURGE.LIMITS")
        await expect_equal_reports(cluster, has_restarted=True)
