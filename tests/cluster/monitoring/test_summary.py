"""Every field of `/ui/data`, with its type and its meaning."""

import time

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client

TRAFFIC = dict.fromkeys(("in_msgs", "in_bytes", "out_msgs", "out_bytes"), int)
COUNTS = dict.fromkeys(("connections", "subscriptions", "slow_consumers"), int)
SERVER = {"id": str, "name": str, "health": str, "started_ms": int, "cores": int, "memory": int, "routes": list}
DISK = dict.fromkeys(("total_bytes", "free_bytes", "wal_bytes", "index_cache_bytes", "index_loads"), int)


def types(row):
    return {name: type(value) for name, value in row.items()}


async def summary_when(server, condition):
    async def read():
        summary = (await get(server, "/ui/data")).json()
        return summary if condition(summary) else None

    return await eventually(read, within_s=30)


def is_settled(summary):
    return (
        [server.get("health") for server in summary["servers"]] == ["ok"] * 3
        and [(group["healthy"], group["lag"]) for group in summary["groups"]] == [(3, 0), (1, 0), (3, 0)]
        and [stream["messages"] for stream in summary["streams"]] == [19, 19]
        and [source["problem"] for source in summary["sources"]] == [""]
    )


async def test_summary_of_a_cluster_before_and_after_a_node_stops(fleet):
    began_ms = int(time.time()) * 1000
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=1)
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "ORDERS"})
        await js.create_consumer("ORDERS", "worker", ack_wait=3600 * 10**9)
        for ack_type in (b"+ACK", b"-NAK", b"+WPI"):
            await js.pull("ORDERS", "worker")
            await js.ack(await js.next_delivery(), ack_type)
        summary = await summary_when(fleet["n2"], is_settled)
        leaders = {name: (await js.api(f"STREAM.INFO.{name}"))["cluster"]["leader"] for name in ("COPY", "ORDERS")}
        sizes = {name: (await js.state(name))["bytes"] for name in leaders}

    assert began_ms <= summary.pop("now_ms") <= time.time() * 1000
    servers = summary.pop("servers")
    assert [server["name"] for server in servers] == ["n2", "n1", "n3"]
    for server in servers:
        varz = (await get(fleet[server["name"]], "/varz")).json()
        assert type(server.pop("cpu")) in (int, float) and types(server) == SERVER | COUNTS | TRAFFIC
        assert (server["id"], server["cores"]) == (varz["server_id"], varz["cores"])
        assert began_ms <= server["started_ms"] <= time.time() * 1000 and server["memory"] > 1 << 20
        assert server["connections"] == (server["name"] == "n1") and (server["in_msgs"] > 20) == (
            server["name"] == "n1"
        )
        assert sorted(route["name"] for route in server["routes"]) == sorted({*cluster.names} - {server["name"]})
        assert [types(route) for route in server["routes"]] == [{"name": str, "out_msgs": int}] * 2

    nodes = summary.pop("nodes")
    assert [node["name"] for node in nodes] == ["n2", "n1", "n3"]
    for node in nodes:
        assert types(node) == {"name": str, "memory": dict, "disk": dict}
        assert types(node["memory"]) == dict.fromkeys(("supervisor", "router", "jetstream", "monitor"), int)
        assert types(node["disk"]) == DISK | {"fsync": dict}
        assert types(node["disk"]["fsync"]) == {"bounds_s": list, "buckets": list, "count": int, "sum_s": float}

    account = next(each for each in summary.pop("accounts") if each["id"] == "APP")
    assert types(account) == {"id": str, "leafnodes": int} | COUNTS | TRAFFIC
    assert (account["connections"], account["leafnodes"]) == (1, 0) and account["in_msgs"] > 20

    meta_leader = (await get(fleet["n2"], "/jsz")).json()["meta_cluster"]["leader"]
    healthy = {"lag": 0, "has_quorum": True, "problems": []}
    stored = {"account": "APP", "messages": 19, "stored": 20}
    assert summary == {
        "own": "n2",
        "cluster": "C",
        "jetstream": True,
        "slow": [],
        "silent": [],
        "groups": [
            {"account": "", "stream": "", "leader": meta_leader, "healthy": 3, "replicas": 3, **healthy},
            {"account": "APP", "stream": "COPY", "leader": leaders["COPY"], "healthy": 1, "replicas": 1, **healthy},
            {"account": "APP", "stream": "ORDERS", "leader": leaders["ORDERS"], "healthy": 3, "replicas": 3, **healthy},
        ],
        "streams": [
            {"id": f"APP {name}", "name": name, "leader": leaders[name], "bytes": sizes[name], "consumers": count}
            | stored
            for name, count in (("COPY", 0), ("ORDERS", 1))
        ],
        "sources": [{"account": "APP", "stream": "COPY", "origin": "ORDERS", "lag": 0, "problem": ""}],
        "consumers": [
            {"id": "APP ORDERS worker", "account": "APP", "stream": "ORDERS", "name": "worker"}
            | {"pending": 17, "unacknowledged": 1, "redelivered": 1, "sent": 3}
        ],
        "consumers_total": 3,
    }

    stopped = "n3" if leaders["COPY"] != "n3" else "n1"
    await cluster.stop(stopped)
    missing = {"id": stopped, "name": stopped, "error": "missing"}
    summary = await summary_when(
        fleet["n2"],
        lambda found: found["servers"][-1] == missing and [each["healthy"] for each in found["groups"]] == [2, 2, 1],
    )
    assert [(group["stream"], group["replicas"], group["problems"]) for group in summary["groups"]] == [
        ("", 3, [f"{stopped}: the node is unreachable"]),
        ("ORDERS", 3, [f"{stopped}: the node is unreachable"]),
        ("COPY", 1, []),
    ]
    assert [group["lag"] for group in summary["groups"]] == [None, None, 0] and summary["silent"] == [stopped]


async def test_summary_lists_a_slow_consumer_of_a_server_without_jetstream(fleet):
    fleet.start("n1", "max_payload: 64KB, max_pending: 128KB", monitoring=True)
    async with raw_client(fleet["n1"]) as slow, raw_client(fleet["n1"]) as publisher:
        await slow.connect(name="sleeper")
        await slow.subscribe("flood")
        await publisher.connect(verbose=False)

        async def flood():
            await publisher.send((b"PUB flood 60000\r\n" + bytes(60_000) + b"\r\n") * 20)
            return (await get(fleet["n1"], "/connz?state=closed")).json()["connections"]

        [closed] = await eventually(flood, within_s=30)
    page = await get(fleet["n1"], "/ui/data")
    assert (page.headers["content-type"], page.headers["cache-control"]) == ("application/json", "no-store")
    summary = page.json()
    assert summary["slow"] == [
        {"server": "n1", "name": "sleeper", "account": ""}
        | {name: closed[name] for name in ("ip", "port", "reason", "stop")}
    ]
    assert [server["slow_consumers"] for server in summary["servers"]] == [1]
    assert [node["disk"] for node in summary["nodes"]] == [None]
    assert (summary["cluster"], summary["jetstream"], summary["consumers_total"]) == ("", False, 0)
    assert summary["groups"] == summary["streams"] == summary["sources"] == summary["consumers"] == []
