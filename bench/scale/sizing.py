"""Measures the memory that one server needs per connection, stream, consumer, message and subject.

    python -m bench.scale.sizing [--server ours|theirs] [--connections 5000] [--objects 2000] [--messages 1000000]

Each figure comes from a new server. A stream, consumer or message costs the growth in PSS from half of the count to
all of it, which leaves out what only the first ones need. A subject costs the difference between a stream whose
messages have one subject each and a stream whose messages share one.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable

from bench.jetstream import operations
from bench.jetstream.deployment import Deployment
from bench.jetstream.entry_point import build_parser, launches, positive
from bench.kit.markdown import SERVER_NAMES, format_columns
from bench.kit.prerequisites import load_generator
from bench.scale import dimensions
from bench.scale.dimensions import Dimension

# Time for a server to release the buffers of the load.
_REST_SECONDS = 1.0
_IN_FLIGHT = 64
_MESSAGES_IN_FLIGHT = 1_000

Start = Callable[[], Deployment]


def _memory_at_rest(deployment: Deployment) -> int:
    deployment.settle()
    time.sleep(_REST_SECONDS)
    return deployment.memory_bytes()


def bytes_per_connection(start: Start, count: int) -> float:
    """Return the resident memory of an idle connection, as the `idle-5000` case measures it."""
    with start() as deployment:
        return float(deployment.generate(["idle", "--connections", str(count)])["bytes_per_connection"])


def bytes_per_object(start: Start, dimension: Dimension, count: int) -> float:
    """Return the memory of a stream or consumer that has one message."""
    halves, sizes = (range(dimension.first, count // 2), range(count // 2, count)), []
    with start() as deployment:
        deployment.create_stream("S0", "s0.>", max_consumers=count)
        for numbers in halves:
            deployment.generate(dimension.create.counted(numbers, in_flight=_IN_FLIGHT))
            deployment.generate(dimension.publish.counted(numbers, in_flight=_IN_FLIGHT))
            sizes.append(_memory_at_rest(deployment))
    return (sizes[1] - sizes[0]) / len(halves[1])


def bytes_per_message(start: Start, subject: str, count: int) -> float:
    """Return the memory of a stored message of 128 bytes. `{n}` in the subject gives each message its own."""
    halves, sizes = (range(count // 2), range(count // 2, count)), []
    with start() as deployment:
        deployment.create_stream("S0", "s0.>")
        for numbers in halves:
            deployment.generate(operations.publish(subject).counted(numbers, in_flight=_MESSAGES_IN_FLIGHT))
            sizes.append(_memory_at_rest(deployment))
    return (sizes[1] - sizes[0]) / len(halves[1])


def main() -> None:
    """Run the benchmark and print the results."""
    parser = build_parser(__doc__)
    parser.add_argument("--connections", type=positive, default=5_000)
    parser.add_argument("--objects", type=positive, default=2_000, help="streams, and consumers")
    parser.add_argument("--messages", type=positive, default=1_000_000, help="messages, and subjects")
    options = parser.parse_args()
    if min(options.objects, options.messages) < 4:
        parser.error("--objects and --messages must be at least 4")
    nouns = ("connection", "stream", "consumer", "message", "subject")
    columns = {}
    with launches(options.server) as chosen:
        for launch in chosen:
            start = functools.partial(Deployment, launch, generator=load_generator(), replicas=1)
            message = bytes_per_message(start, "s0.x", options.messages)
            figures = (
                bytes_per_connection(start, options.connections),
                bytes_per_object(start, dimensions.streams(1), options.objects),
                bytes_per_object(start, dimensions.consumers(), options.objects),
                message,
                bytes_per_message(start, "s0.{n}", options.messages) - message,
            )
            columns[SERVER_NAMES[launch.label]] = {
                noun: f"{figure:,.0f}" for noun, figure in zip(nouns, figures, strict=True)
            }
    print(format_columns("Bytes per", columns))


if __name__ == "__main__":
    main()
