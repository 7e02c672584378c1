"""Measures the load generator's own maximum rate against a trivial sink server."""

from __future__ import annotations

import json
import statistics
import subprocess
from collections.abc import Mapping, Sequence

from bench.comparison.cases import Case
from bench.comparison.results import extract_metrics
from bench.comparison.rounds import Comparison, RoundFailedError, run_generator
from bench.comparison.table import format_rate
from bench.comparison.topologies import HOST

# The sink serves publishers and fan-out only.
CASES = ("pub-1-128", "pubsub-1x1-16", "pubsub-1x1-128", "pubsub-1x1-65536", "fanout-1x16-128", "fanout-1x64-1024")
HEADER = f"{'case':<22}{'median':>10}{'lowest':>10}{'highest':>10}{'generator':>12}{'sink':>12}{'others':>12}"
_SUPPORTED_PREFIXES = ("pub-", "pubsub-", "fanout-")
_SINK_SECONDS = 60
_RUN_SECONDS_MAX = 30.0


def measure(comparison: Comparison, case: Case) -> Mapping[str, float]:
    """Run one round against the sink and return its metrics. Raise RoundFailedError on failure."""
    if not case.name.startswith(_SUPPORTED_PREFIXES):
        raise RoundFailedError(f"the sink cannot run {case.name}; it supports only {', '.join(_SUPPORTED_PREFIXES)}...")
    size = case.load[case.load.index("--size") + 1]
    command = [str(comparison.generator), "sink", "--size", size, "--seconds", str(_SINK_SECONDS)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as sink:
        try:
            if sink.stdout is None or not (line := sink.stdout.readline()):
                raise RoundFailedError("the sink did not start")
            address = f"{HOST}:{json.loads(line)['port']}"
            result = run_generator(comparison.generator_command(case, [address], [sink.pid]), _RUN_SECONDS_MAX)
        finally:
            sink.kill()
    return extract_metrics(result)


def format_line(case: Case, rounds: Sequence[Mapping[str, float]]) -> str:
    """Format the median, minimum and maximum rate, and the cores used by the generator, the sink and other processes."""
    rates = [metrics["per_second"] for metrics in rounds]
    columns = [format_rate(pick(rates)) for pick in (statistics.median, min, max)]
    busy = [
        statistics.median(metrics[name] for metrics in rounds)
        for name in ("generator_busy", "server_busy", "others_busy")
    ]
    return (
        f"{case.name:<22}"
        + "".join(f"{column:>10}" for column in columns)
        + "".join(f"{cores:>7.2f} core" for cores in busy)
    )
