"""Measures the CPU time of all nodes per API request, in clusters of several sizes.

    python -m bench.cluster_size [--nodes 3 9] [--rounds 5] [--seconds 1.5] [--server ours]

The stream has three replicas. The client is on its leader's node, and then on the node of another replica. Rounds
alternate between the clusters, because a shared machine's speed changes from minute to minute.
"""

from __future__ import annotations

import contextlib
import functools
import statistics
import time
from collections.abc import Mapping, Sequence

from bench.comparison.results import extract_metrics
from bench.jetstream import operations
from bench.jetstream.deployment import Deployment
from bench.jetstream.entry_point import build_parser, launches, positive
from bench.jetstream.operations import Operation
from bench.kit import process_table
from bench.kit.markdown import SERVER_NAMES, format_table
from bench.kit.prerequisites import load_generator

OPERATIONS: Mapping[str, Operation] = {
    "stream info": operations.STREAM_INFO,
    "create and delete a consumer": operations.CREATE_AND_DELETE_CONSUMER,
}
_IDLE_S = 3.0
_SETTLE_S = 8.0
"""natsfleet sends each request to all nodes for 7 s after a leader has changed, as one may while the cluster forms."""


def measure(clusters: Sequence[Deployment], *, rounds: int, seconds: float) -> dict[str, list[float]]:
    """Return each cluster's CPU time in microseconds for an idle second, and its median for each operation."""
    for cluster in clusters:
        cluster.create_stream("S0", "s0.>")
    time.sleep(_SETTLE_S)
    costs = {"a second without load": [process_table.busy_cores(each.processes(), _IDLE_S) * 1e6 for each in clusters]}
    for name, operation in OPERATIONS.items():
        for place in ("leader", "follower"):
            by_round = [[_cost_us(each, operation, place, seconds) for each in clusters] for _ in range(rounds)]
            costs[f"{name}, client on the {place}"] = list(map(statistics.median, zip(*by_round, strict=True)))
    return costs


def _cost_us(cluster: Deployment, operation: Operation, place: str, seconds: float) -> float:
    group = cluster.call("STREAM.INFO.S0")["cluster"]
    server = group["leader"] if place == "leader" else group["replicas"][0]["name"]
    report = cluster.generate(operation.timed(seconds), server=int(server.removeprefix("n")))
    return extract_metrics(report)["cpu_s_per_million"]


def main() -> None:
    """Run the benchmark and print the results."""
    parser = build_parser(__doc__)
    parser.add_argument("--nodes", type=positive, nargs="+", default=[3, 9])
    parser.add_argument("--rounds", type=positive, default=5)
    parser.add_argument("--seconds", type=float, default=1.5)
    options = parser.parse_args()
    if min(options.nodes) < 3:
        parser.error("--nodes: the stream needs at least three")
    rows = []
    with launches(options.server) as found:
        for launch in found:
            with contextlib.ExitStack() as stack:
                start = functools.partial(Deployment, launch, generator=load_generator(), replicas=3)
                clusters = [stack.enter_context(start(nodes=nodes)) for nodes in options.nodes]
                costs = measure(clusters, rounds=options.rounds, seconds=options.seconds)
            for name, by_size in costs.items():
                cells = [f"{cost:,.0f}" for cost in by_size]
                rows.append([SERVER_NAMES[launch.label], name, *cells, f"{by_size[-1] / by_size[0]:.2f}x"])
    print(format_table(["Server", "CPU time in µs", *(f"{nodes} nodes" for nodes in options.nodes), "Growth"], rows))


if __name__ == "__main__":
    main()
