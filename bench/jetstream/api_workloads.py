"""API workloads, driven by the load generator."""

from __future__ import annotations

from dataclasses import dataclass

from bench.comparison.results import extract_metrics
from bench.jetstream import operations
from bench.jetstream.deployment import Deployment
from bench.jetstream.operations import IN_FLIGHT, Operation
from bench.jetstream.workload import Setting

STREAMS = 300
WATCHED_KEYS = 1_000
_CREATES_PER_SECOND = 300
_BUCKET = "watched"
_UPDATED_BUCKET = "updated"
_HISTORY_MAX = 64


def _populate(deployment: Deployment) -> None:
    """Create the streams, one message and one consumer, unless an earlier workload has."""
    if deployment.call("INFO")["streams"] >= STREAMS:
        return
    # The first create is repeated until the meta leader knows all servers.
    deployment.create_stream("S0", "s0.>")
    deployment.generate(operations.create_stream(deployment.replicas).counted(range(1, STREAMS)))
    deployment.generate(operations.CREATE_CONSUMER.counted(range(1)))
    deployment.generate(operations.publish("s0.0").counted(range(1)))


@dataclass(frozen=True, slots=True)
class RepeatedRequest:
    """One operation, repeated for the length of a round, in an account with 300 streams."""

    operation: Operation
    in_flight: int = IN_FLIGHT

    def prepare(self, setting: Setting) -> None:
        _populate(setting.deployment)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        load = self.operation.timed(setting.schedule.seconds, in_flight=self.in_flight)
        return extract_metrics(setting.deployment.generate(load, server=number))


class CreateStreams:
    """Creates streams beside 300 others. Deleting them afterwards is not measured."""

    def prepare(self, setting: Setting) -> None:
        _populate(setting.deployment)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment, count = setting.deployment, setting.count(_CREATES_PER_SECOND)
        numbers = range(STREAMS + number * count, STREAMS + (number + 1) * count)
        report = deployment.generate(operations.create_stream(deployment.replicas).counted(numbers), server=number)
        deployment.generate(operations.DELETE_STREAM.counted(numbers))
        return extract_metrics(report)


def _create_bucket(deployment: Deployment, name: str, *, history: int) -> None:
    deployment.create_stream(
        f"KV_{name}",
        f"$KV.{name}.>",
        max_msgs_per_subject=history,
        discard="new",
        allow_rollup_hdrs=True,
        deny_delete=True,
        allow_direct=True,
    )
    deployment.settle()


@dataclass(frozen=True, slots=True)
class UpdateKeys:
    """Each writer updates its key by compare-and-set, with values of 1 KiB. Four watchers must get every update."""

    writers: int

    def prepare(self, setting: Setting) -> None:
        # A watcher would miss a value that is replaced before its delivery.
        _create_bucket(setting.deployment, _UPDATED_BUCKET, history=_HISTORY_MAX)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        seconds = setting.schedule.seconds
        load = ["update", "--bucket", _UPDATED_BUCKET, "--in-flight", str(self.writers)]
        load += ["--seconds", str(seconds), "--warmup", str(seconds / 5)]
        return extract_metrics(setting.deployment.generate(load, server=number))


class StartWatches:
    """Starts a watch on a bucket of 1,000 keys, reads the initial values and stops it."""

    def prepare(self, setting: Setting) -> None:
        deployment = setting.deployment
        _create_bucket(deployment, _BUCKET, history=1)
        deployment.generate(operations.publish(f"$KV.{_BUCKET}.{{n}}").counted(range(WATCHED_KEYS)))

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        seconds = setting.schedule.seconds
        load = ["watch", "--bucket", _BUCKET, "--keys", str(WATCHED_KEYS)]
        load += ["--seconds", str(seconds), "--warmup", str(seconds / 5)]
        return extract_metrics(setting.deployment.generate(load, server=number))
