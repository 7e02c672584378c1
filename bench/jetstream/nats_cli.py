"""Workloads driven by the official `nats` tool."""

from __future__ import annotations

import csv
import os
import resource
import statistics
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass

from bench.comparison.results import extract_metrics
from bench.comparison.rounds import RoundFailedError
from bench.jetstream.deployment import Deployment
from bench.jetstream.workload import Setting
from bench.kit import process_table
from bench.kit.prerequisites import find_nats_cli

MEBIBYTE = 1024 * 1024
_RUN_SECONDS_MAX = 120.0
_WARMUP_MESSAGES = 200
_KEYS_READ = 1_000
_OBJECT_MEBIBYTES_PER_SECOND = 160
_OBJECTS = "objects"


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolRun:
    """The duration of one run of the tool and the CPU time that it took."""

    seconds: float
    server_cpu_s: float
    server_wake_ups: int
    tool_cpu_s: float
    others_cpu_s: float

    def metrics(self, operations: int, **measured: float) -> dict[str, float]:
        """Return the metrics that the load generator would have reported for this run."""
        report = {
            "messages": operations,
            "seconds": self.seconds,
            "server_cpu_s": self.server_cpu_s,
            "server_wake_ups": self.server_wake_ups,
            "generator_cpu_s": self.tool_cpu_s,
            "others_cpu_s": self.others_cpu_s,
        }
        return {**extract_metrics(report), **measured}


def run_tool(deployment: Deployment, arguments: Sequence[str], *, server: int = 0) -> ToolRun:
    """Run `nats` without the user's contexts and environment. Raise RoundFailedError if it fails."""
    command = [str(find_nats_cli()), "--server", deployment.server(server).address, "--timeout", "30s", *arguments]
    pids, environment = deployment.processes(), {"HOME": str(deployment.directory)}
    wake_ups = process_table.count_wake_ups(pids)
    server_s, tool_s, machine_s = process_table.cpu_seconds(pids), _children_cpu_s(), process_table.machine_seconds()
    begin = time.monotonic()
    try:
        done = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=_RUN_SECONDS_MAX
        )
    except subprocess.TimeoutExpired:
        raise RoundFailedError(f"nats did not finish within {_RUN_SECONDS_MAX:.0f} s") from None
    seconds = time.monotonic() - begin
    if done.returncode != 0:
        raise RoundFailedError(f"nats {' '.join(arguments)}: {done.stderr.decode(errors='replace').strip()[-500:]}")
    server_s, tool_s = process_table.cpu_seconds(pids) - server_s, _children_cpu_s() - tool_s
    others_s = max(process_table.machine_seconds() - machine_s - server_s - tool_s, 0.0)
    wake_ups = max(process_table.count_wake_ups(pids) - wake_ups, 0)
    return ToolRun(
        seconds=seconds, server_cpu_s=server_s, server_wake_ups=wake_ups, tool_cpu_s=tool_s, others_cpu_s=others_s
    )


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def parse_bench_csv(text: str, messages: int) -> dict[str, float]:
    """Return the rate until the last client finished, and the median of the clients' latency percentiles."""
    clients = list(csv.DictReader(text.splitlines()))
    if not clients:
        raise RoundFailedError(f"nats bench reported no clients: {text!r}")
    return {
        "per_second": messages / max(float(client["DurationSecs"]) for client in clients),
        "p50_us": statistics.median(float(client["P50LatencyMicroSecs"]) for client in clients),
        "p99_us": statistics.median(float(client["P99LatencyMicroSecs"]) for client in clients),
    }


def _bench(setting: Setting, arguments: Sequence[str], *, messages: int, server: int = 0) -> dict[str, float]:
    results = setting.deployment.directory / "bench.csv"
    options = ["--msgs", str(messages), "--no-progress", "--csv", str(results)]
    run = run_tool(setting.deployment, ["bench", *arguments, *options], server=server)
    return run.metrics(messages, **parse_bench_csv(results.read_text(), messages))


def _storage_options(deployment: Deployment) -> list[str]:
    return ["--replicas", str(deployment.replicas), "--maxbytes", "4GB"]


def _wait_for_all_servers(deployment: Deployment) -> None:
    """Wait until a stream can be placed on every server, because the tool does not retry."""
    deployment.create_stream("READY", "ready")


@dataclass(frozen=True, slots=True, kw_only=True)
class Publish:
    """`nats bench js pub` into an empty stream."""

    mode: str
    size: int
    typical_per_second: int
    clients: int = 1

    def prepare(self, setting: Setting) -> None:
        _wait_for_all_servers(setting.deployment)
        arguments = [*self._arguments(), "--create", *_storage_options(setting.deployment)]
        _bench(setting, arguments, messages=_WARMUP_MESSAGES)
        setting.deployment.call("STREAM.PURGE.benchstream")

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment, messages = setting.deployment, setting.count(self.typical_per_second)
        metrics = _bench(setting, self._arguments(), messages=messages, server=number)
        if (stored := deployment.call("STREAM.PURGE.benchstream")["purged"]) != messages:
            raise RoundFailedError(f"the stream had {stored} of {messages} messages", lost=max(messages - stored, 0))
        if self.mode == "async":
            # The tool's latencies are those of whole batches.
            del metrics["p50_us"], metrics["p99_us"]
        return {**metrics, "stored_bytes_per_second": metrics["per_second"] * self.size * deployment.replicas}

    def _arguments(self) -> list[str]:
        return ["js", "pub", self.mode, "cli", "--size", str(self.size), "--clients", str(self.clients)]


def _put_keys(setting: Setting, *, messages: int, server: int = 0) -> dict[str, float]:
    arguments = ["kv", "put", "--clients", "16", *_storage_options(setting.deployment)]
    return _bench(setting, arguments, messages=messages, server=server)


class PutKeys:
    """`nats bench kv put` with 16 clients, into an empty bucket."""

    def prepare(self, setting: Setting) -> None:
        _wait_for_all_servers(setting.deployment)
        _put_keys(setting, messages=_WARMUP_MESSAGES)
        setting.deployment.call("STREAM.PURGE.KV_benchbucket")

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        metrics = _put_keys(setting, messages=setting.count(24_000), server=number)
        setting.deployment.call("STREAM.PURGE.KV_benchbucket")
        return metrics


class GetKeys:
    """`nats bench kv get` with one client, of random keys among 1,000."""

    def prepare(self, setting: Setting) -> None:
        _wait_for_all_servers(setting.deployment)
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
        _wait_for_all_servers(deployment)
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
