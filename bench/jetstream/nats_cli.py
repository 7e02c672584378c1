"""Workloads driven by the official `nats` tool."""

from __future__ import annotations

import csv
import os
import resource
import statistics
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.comparison.features import Feature
from bench.comparison.rounds import RoundFailedError
from bench.jetstream.deployment import Deployment
from bench.jetstream.tool_meter import ToolMeter, ToolRun
from bench.jetstream.workload import Setting, Workload
from bench.kit.prerequisites import find_nats_cli

MEBIBYTE = 1024 * 1024
_RUN_SECONDS_MAX = 120.0
_WARMUP_MESSAGES = 200
_KEYS_READ = 1_000
_OBJECT_MEBIBYTES_PER_SECOND = 160
_OBJECTS = "objects"
# By the load of a feature: the mode of `nats bench js pub`, and its further options.
_PUBLISHES: Mapping[str, tuple[str, tuple[str, ...]]] = {
    "pub-subjects": ("async", ("--multisubject",)),
    "pub-ids": ("async", ("--dedup",)),
    "pub-atomic": ("atomic", ("--batch", "100")),
    "pub-fast": ("fast", ()),
}


def run_tool(deployment: Deployment, arguments: Sequence[str], *, server: int = 0) -> ToolRun:
    """Run `nats` without the user's contexts and environment. Raise RoundFailedError if it fails."""
    command = [str(find_nats_cli()), "--server", deployment.server(server).address, "--timeout", "30s", *arguments]
    environment = {"HOME": str(deployment.directory)}
    meter = ToolMeter(deployment.processes(), _children_cpu_s)
    try:
        done = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=_RUN_SECONDS_MAX
        )
    except subprocess.TimeoutExpired:
        raise RoundFailedError(f"nats did not finish within {_RUN_SECONDS_MAX:.0f} s") from None
    run = meter.finish()
    if done.returncode != 0:
        raise RoundFailedError(f"nats {' '.join(arguments)}: {done.stderr.decode(errors='replace').strip()[-500:]}")
    return run


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def parse_bench_csv(text: str, messages: int) -> dict[str, float]:
    """Return the rate until the last client finished, and the median of the clients' latency percentiles."""
    clients = list(csv.DictReader(text.splitlines()))
    if not clients:
        raise RoundFailedError(f"nats bench reported no clients: {text!r}")
    metrics = {"per_second": messages / max(float(client["DurationSecs"]) for client in clients)}
    # Consumers report no latencies.
    if "P50LatencyMicroSecs" in clients[0]:
        metrics["p50_us"] = statistics.median(float(client["P50LatencyMicroSecs"]) for client in clients)
        metrics["p99_us"] = statistics.median(float(client["P99LatencyMicroSecs"]) for client in clients)
    return metrics


def _bench(setting: Setting, arguments: Sequence[str], *, messages: int, server: int = 0) -> dict[str, float]:
    results = setting.deployment.directory / "bench.csv"
    options = ["--msgs", str(messages), "--no-progress", "--csv", str(results)]
    run = run_tool(setting.deployment, ["bench", *arguments, *options], server=server)
    return run.metrics(messages, **parse_bench_csv(results.read_text(), messages))


def _storage_options(deployment: Deployment) -> list[str]:
    return ["--replicas", str(deployment.replicas), "--maxbytes", "4GB"]


def _delete_bench_stream(deployment: Deployment) -> None:
    """Remove what an earlier workload has left, if anything."""
    with deployment.client() as client:
        client.request("STREAM.DELETE.benchstream")


@dataclass(frozen=True, slots=True, kw_only=True)
class Publish:
    """`nats bench js pub` into an empty stream."""

    mode: str
    size: int
    typical_per_second: int
    clients: int = 1
    options: tuple[str, ...] = ()

    def prepare(self, setting: Setting) -> None:
        setting.deployment.wait_for_all_servers()
        _delete_bench_stream(setting.deployment)
        arguments = [*self._arguments(), "--create", *_storage_options(setting.deployment)]
        _bench(setting, arguments, messages=_WARMUP_MESSAGES)
        setting.deployment.call("STREAM.PURGE.benchstream")

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment, messages = setting.deployment, setting.count(self.typical_per_second)
        metrics = _bench(setting, self._arguments(), messages=messages, server=number)
        if (stored := deployment.call("STREAM.PURGE.benchstream")["purged"]) != messages:
            raise RoundFailedError(f"the stream had {stored} of {messages} messages", lost=max(messages - stored, 0))
        if self.mode != "sync":
            # The tool's latencies are those of whole batches.
            del metrics["p50_us"], metrics["p99_us"]
        return {**metrics, "stored_bytes_per_second": metrics["per_second"] * self.size * deployment.replicas}

    def _arguments(self) -> list[str]:
        return ["js", "pub", self.mode, "cli", "--size", str(self.size), "--clients", str(self.clients), *self.options]


@dataclass(frozen=True, slots=True, kw_only=True)
class Consume:
    """`nats bench js consume` of stored messages, each of which it acknowledges. Every round has a new consumer."""

    size: int
    typical_per_second: int

    def prepare(self, setting: Setting) -> None:
        setting.deployment.wait_for_all_servers()
        _delete_bench_stream(setting.deployment)
        arguments = ["js", "pub", "async", "cli", "--size", str(self.size), "--create"]
        arguments += _storage_options(setting.deployment)
        _bench(setting, arguments, messages=setting.count(self.typical_per_second))

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        arguments = ["js", "consume", "--size", str(self.size)]
        return _bench(setting, arguments, messages=setting.count(self.typical_per_second), server=number)


def build_workload(feature: Feature) -> Workload:
    """Return the workload for a feature that `nats bench` times."""
    if feature.load == "pull":
        return Consume(size=feature.size, typical_per_second=feature.per_second)
    mode, options = _PUBLISHES[feature.load]
    return Publish(mode=mode, size=feature.size, typical_per_second=feature.per_second, options=options)


def _put_keys(setting: Setting, *, messages: int, server: int = 0) -> dict[str, float]:
    arguments = ["kv", "put", "--clients", "16", *_storage_options(setting.deployment)]
    return _bench(setting, arguments, messages=messages, server=server)


class PutKeys:
    """`nats bench kv put` with 16 clients, into an empty bucket."""

    def prepare(self, setting: Setting) -> None:
        setting.deployment.wait_for_all_servers()
        _put_keys(setting, messages=_WARMUP_MESSAGES)
        setting.deployment.call("STREAM.PURGE.KV_benchbucket")

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        metrics = _put_keys(setting, messages=setting.count(24_000), server=number)
        setting.deployment.call("STREAM.PURGE.KV_benchbucket")
        return metrics


class GetKeys:
    """`nats bench kv get` with one client, of random keys among 1,000."""

    def prepare(self, setting: Setting) -> None:
        setting.deployment.wait_for_all_servers()
        _put_keys(setting, messages=_KEYS_READ)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        arguments = ["kv", "get", "--randomize", str(_KEYS_READ)]
        return _bench(setting, arguments, messages=setting.count(8_000), server=number)


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferObject:
    """`nats object put` or `get` of one random object. An operation is one MiB, and the time is the whole command's."""

    upload: bool

    def prepare(self, setting: Setting) -> None:
        deployment = setting.deployment
        deployment.wait_for_all_servers()
        run_tool(deployment, ["object", "add", _OBJECTS, "--replicas", str(deployment.replicas)])
        with (deployment.directory / "object").open("wb") as file:
            for _ in range(setting.count(_OBJECT_MEBIBYTES_PER_SECOND)):
                file.write(os.urandom(MEBIBYTE))
        if not self.upload:
            self._put(deployment, 0)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment, mebibytes = setting.deployment, setting.count(_OBJECT_MEBIBYTES_PER_SECOND)
        if not self.upload:
            run = self._get(deployment, number)
            return run.metrics(mebibytes, per_second=mebibytes / run.seconds)
        run = self._put(deployment, number)
        deployment.call(f"STREAM.PURGE.OBJ_{_OBJECTS}")
        rate = mebibytes / run.seconds
        return run.metrics(mebibytes, per_second=rate, stored_bytes_per_second=rate * MEBIBYTE * deployment.replicas)

    def _put(self, deployment: Deployment, server: int) -> ToolRun:
        arguments = ["object", "put", _OBJECTS, str(deployment.directory / "object"), "--name", "object"]
        return run_tool(deployment, [*arguments, "--force", "--no-progress"], server=server)

    def _get(self, deployment: Deployment, server: int) -> ToolRun:
        """Download the object. The tool verifies its digest."""
        copy = deployment.directory / "copy"
        arguments = ["object", "get", _OBJECTS, "object", "--output", str(copy), "--force", "--no-progress"]
        run = run_tool(deployment, arguments, server=server)
        copy.unlink()
        return run
