"""Measures the CPU time of all nodes per API request, in clusters of several sizes.

    python -m bench.cluster_size [--nodes 3 9] [--rounds 5] [--seconds 1.5] [--server ours]

The stream has three replicas. The client is on its leader's node, and then on the node of another replica.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping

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
_SETTLE_S = 8.0
"""natsfleet sends each request to all nodes for 7 s after a leader has changed, as one may while the cluster forms."""


def measure(deployment: Deployment, *, rounds: int, seconds: float) -> dict[str, float]:
    """Return the CPU time in microseconds of an idle second, and the median of each operation."""
    deployment.create_stream("S0", "s0.>")
    costs = {"a second without load": process_table.busy_cores(deployment.processes(), _SETTLE_S) * 1e6}
    cluster = deployment.call("STREAM.INFO.S0")["cluster"]
    places = {"leader": cluster["leader"], "follower": cluster["replicas"][0]["name"]}
    for name, operation in OPERATIONS.items():
        for place, server in places.items():
            number = int(server.removeprefix("n"))
            reports = [deployment.generate(operation.timed(seconds), server=number) for _ in range(rounds)]
            costs[f"{name}, client on the {place}"] = statistics.median(
                extract_metrics(report)["cpu_s_per_million"] for report in reports
            )
    return costs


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
            columns = []
            for nodes in options.nodes:
                with Deployment(launch, generator=load_generator(), replicas=3, nodes=nodes) as deployment:
                    columns.append(measure(deployment, rounds=options.rounds, seconds=options.seconds))
            for name, smallest in columns[0].items():
                cells = [f"{column[name]:,.0f}" for column in columns]
                rows.append([SERVER_NAMES[launch.label], name, *cells, f"{columns[-1][name] / smallest:.2f}x"])
    print(format_table(["Server", "CPU time in µs", *(f"{nodes} nodes" for nodes in options.nodes), "Growth"], rows))


if __name__ == "__main__":
    main()
