"""The CPU time of a node is linear in every list of an API or `$SYS` request. See `tests/kit/growth.py`."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, NamedTuple

import pytest

from tests.kit.eventually import eventually
from tests.kit.growth import CPU_ATTEMPTS, FACTOR, CpuSamples, Meter
from tests.kit.jetstream import ClusterJetStreamClient, JetStreamClient, jetstream_client
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, start_server

WITHIN_S: Final = 60.0
FLOOR_S: Final = 0.05
"""Above the node's background work, such as a checkpoint, which can fall into any stage."""
IMPORTERS: Final = (100, 1000)
SERVICES: Final = [
    f"""E{n} {{ exports: [{", ".join(f'{{service: "s.{at}", latency: l}}' for at in range(n))}] }}
    I{n} {{ imports: [{", ".join(f'{{service: {{account: E{n}, subject: "s.{at}"}}}}' for at in range(n))}] }}"""
    for n in IMPORTERS
]
CONFIG: Final = f"""jetstream {{ store_dir: "$FOLDER/js" }}
system_account: SYS
accounts {{
    SYS {{ users: [{{ user: sys, password: sys }}] }}
    A {{ jetstream: enabled, users: [{{ user: a, password: a }}] }}
    {chr(10).join(SERVICES)}
}}"""
_names = (f"S{number}" for number in itertools.count())


class Run:
    """One run of a row, with a stream `name` of its own."""

    def __init__(self, server: Server, client: ClusterJetStreamClient, count: int) -> None:
        self.server, self.client, self.count = server, client, count
        self.name = next(_names)
        self.meter = Meter()
        self._pids = server.descendants()

    def strings(self, template: str) -> list[str]:
        """Return `count` strings, with `#` replaced by a number and `@` by the stream name."""
        return [template.replace("@", self.name).replace("#", str(number)) for number in range(self.count)]

    def _cpu_s(self) -> float:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self._pids)  # as `clock_getcpuclockid` computes it

    @asynccontextmanager
    async def stage(self, name: str) -> AsyncIterator[None]:
        start_s = self._cpu_s()
        yield
        self.meter.costs[name] = self._cpu_s() - start_s

    async def api(self, call: str, **params: Any) -> dict[str, Any]:
        body = json.dumps(params).encode() if params else b""
        response: dict[str, Any] = (await self.client.request(f"$JS.API.{call}", body, within_s=WITHIN_S)).json()
        assert "error" not in response, response["error"]
        return response

    async def create_origin(self, **config: Any) -> str:
        origin = f"{self.name}-origin"
        await self.api(f"STREAM.CREATE.{origin}", name=origin, subjects=[f"{self.name}.>"], **config)
        return origin

    async def fill(self) -> None:
        """Store one message on each of `count` subjects."""
        lines = [f"PUB {subject} 0\r\n\r\n" for subject in self.strings("@.#.x")]
        await self.client.client.send("".join(lines[:-1]).encode())
        await self.client.request(self.strings("@.#.x")[-1], within_s=WITHIN_S)


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    started = start_server(ServerKind.NATSFLEET, config=CONFIG)
    yield started
    started.stop()


async def stream_lifecycle(build: Callable[[Run], dict[str, Any]], run: Run) -> None:
    config = {"name": run.name, **build(run)}
    async with run.stage("create"):
        await run.api(f"STREAM.CREATE.{run.name}", **config)
    async with run.stage("update"):
        await run.api(f"STREAM.UPDATE.{run.name}", **config, description="updated")
    async with run.stage("info"):
        await run.api(f"STREAM.INFO.{run.name}")
        await run.api("STREAM.NAMES", subject=f"{run.name}.*.x")
    async with run.stage("delete"):
        await run.api(f"STREAM.DELETE.{run.name}")


async def consumer_lifecycle(build: Callable[[Run], dict[str, Any]], run: Run) -> None:
    stream = await run.create_origin()
    await run.fill()
    config = {"durable_name": "c", "ack_policy": "explicit", **build(run)}
    async with run.stage("create"):
        await run.api(f"CONSUMER.CREATE.{stream}.c", stream_name=stream, config=config)
    async with run.stage("update"):
        await run.api(f"CONSUMER.CREATE.{stream}.c", stream_name=stream, config=config | {"description": "updated"})
    async with run.stage("delete"):
        await run.api(f"STREAM.DELETE.{stream}")


async def sources(build: Callable[[str], dict[str, Any]], run: Run) -> None:
    """Each source copies one message, from an origin that keeps its consumers until they are deleted."""
    origin = await run.create_origin(retention="interest")
    config = {"name": run.name, "sources": [{"name": origin, **build(subject)} for subject in run.strings("@.#.*")]}

    async def has_consumers(count: int) -> bool:
        return bool((await run.api(f"STREAM.INFO.{origin}"))["state"]["consumer_count"] == count)

    async def has_copies() -> bool:
        request = json.dumps({"seq": run.count}).encode()
        return "message" in (await run.client.request(f"$JS.API.STREAM.MSG.GET.{run.name}", request)).json()

    async with run.stage("create"):
        await run.api(f"STREAM.CREATE.{run.name}", **config)
        await eventually(partial(has_consumers, run.count), within_s=WITHIN_S)
        await run.fill()
        await eventually(has_copies, within_s=WITHIN_S)
    async with run.stage("update"):
        half = run.count // 2
        await run.api(f"STREAM.UPDATE.{run.name}", **config | {"sources": config["sources"][: half - 1 : -1]})
        await eventually(partial(has_consumers, half), within_s=WITHIN_S)
    async with run.stage("delete"):
        await run.api(f"STREAM.DELETE.{run.name}")
        await eventually(partial(has_consumers, 0), within_s=WITHIN_S)
    await run.api(f"STREAM.DELETE.{origin}")


async def multi_last(run: Run) -> None:
    stream = await run.create_origin(allow_direct=True)
    await run.fill()
    for stage, template in (("literals", "@.#.y"), ("wildcards", "*.#.y")):
        async with run.stage(stage):
            body = json.dumps({"multi_last": run.strings(template)}).encode()
            assert b" 404 " in (await run.client.request(f"$JS.API.DIRECT.GET.{stream}", body)).header
    await run.api(f"STREAM.DELETE.{stream}")


async def system_request(subject: str, build: Callable[[Run], dict[str, Any]], run: Run) -> None:
    async with raw_client(run.server) as raw:
        client = await JetStreamClient(await raw.connect(user="sys", **{"pass": "sys"})).open()
        async with run.stage("request"):
            assert "data" in (await client.request(subject, json.dumps(build(run)).encode())).json()


def transforms(run: Run) -> list[dict[str, str]]:
    return [{"src": source, "dest": "to.$1"} for source in run.strings("@.#.*")]


def metadata(run: Run) -> dict[str, Any]:
    return {"metadata": dict.fromkeys(run.strings("k#"), "v")}


class Row(NamedTuple):
    workload: Callable[[Run], Awaitable[None]]
    size: int = 500


def stream(build: Callable[[Run], dict[str, Any]], size: int = 500) -> Row:
    return Row(partial(stream_lifecycle, build), size)


def consumer(build: Callable[[Run], dict[str, Any]]) -> Row:
    return Row(partial(consumer_lifecycle, build))


ROWS: Final = {
    "stream subjects": stream(lambda run: {"subjects": run.strings("@.#.x")}),
    "stream subjects with wildcards": stream(lambda run: {"subjects": run.strings("@.*.#")}),
    "stream metadata": stream(metadata),
    "placement tags": stream(lambda run: {"placement": {"tags": run.strings("!t#")}}),
    "mirror transforms": stream(lambda run: {"mirror": {"name": "O", "subject_transforms": transforms(run)}}, 200),
    "source transforms": stream(lambda run: {"sources": [{"name": "O", "subject_transforms": transforms(run)}]}, 200),
    "sources of missing streams": stream(lambda run: {"sources": [{"name": name} for name in run.strings("O#")]}, 100),
    "sources in other domains": stream(
        lambda run: {"sources": [{"name": "O", "external": {"api": api}} for api in run.strings("$JS.d#.API")]}, 100
    ),
    "sources with filters": Row(partial(sources, lambda subject: {"filter_subject": subject}), 40),
    "sources with transforms": Row(
        partial(sources, lambda subject: {"subject_transforms": [{"src": subject, "dest": "to.$1"}]}), 40
    ),
    "consumer filters": consumer(lambda run: {"filter_subjects": run.strings("@.#.x")}),
    "consumer filters with wildcards": consumer(
        lambda run: {"filter_subjects": run.strings("*.#.*"), "deliver_policy": "last_per_subject"}
    ),
    "backoff": consumer(lambda run: {"backoff": [10**9 + step for step in range(run.count)]}),
    "priority groups": consumer(lambda run: {"priority_policy": "overflow", "priority_groups": run.strings("g#")}),
    "consumer metadata": consumer(metadata),
    "multi_last": Row(multi_last),
    "STATZ accounts": Row(
        partial(system_request, "$SYS.REQ.ACCOUNT.PING.STATZ", lambda run: {"accounts": run.strings("A#")})
    ),
    "ACCOUNTZ imports": Row(
        partial(system_request, "$SYS.REQ.SERVER.PING.ACCOUNTZ", lambda run: {"account": f"I{run.count}"}), IMPORTERS[0]
    ),
}


async def measure(server: Server, row: Row, count: int) -> Meter:
    async with jetstream_client(server, "a") as client:
        assert isinstance(client, ClusterJetStreamClient)
        run = Run(server, client, count)
        await row.workload(run)
    return run.meter


@pytest.mark.parametrize("name", ROWS)
async def test_cost_is_linear(server: Server, name: str) -> None:
    row, samples = ROWS[name], CpuSamples(floor_s=FLOOR_S)
    await measure(server, row, row.size)  # lazy imports would inflate the first measurement
    for _ in range(CPU_ATTEMPTS):
        samples.add(await measure(server, row, row.size), await measure(server, row, FACTOR * row.size))
        if not samples.excess():
            break
    assert not samples.excess(), samples.excess()
