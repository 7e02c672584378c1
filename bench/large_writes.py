"""Measures how fast one R1 stream stores large messages, beside the disk's synced rate and nats-server.

    python -m bench.large_writes [--gibibytes 10] [--rounds 3]

Each time ends with a `sync`, which nats-server's acks do not wait for. The disk's rate is measured with the same amount,
because many disks are faster for a short burst.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from bench.jetstream.disk import synced_bytes_per_second
from bench.kit.markdown import format_columns
from bench.kit.prerequisites import find_nats_cli, find_nats_server, our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec

MESSAGE_BYTES = 64 << 10
MEBIBYTE = 1 << 20


def written_bytes(server: Server) -> int:
    """Return how much the server's processes have made the disk write."""
    lines = (line for pid in server.processes() for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def measure(command: tuple[str, ...], workload: str, size: int) -> tuple[float, float]:
    """Return the bytes per second, and the bytes written to the disk for each byte of payload."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        launch = LaunchSpec(label="server", command=command, directory=directory)
        with Server(launch, "tcp", storage=StorageSpec(directory=directory, sync="default")) as server:

            def nats(*arguments: str) -> None:
                tool = [str(find_nats_cli()), "--server", server.address, "--timeout", "60s", *arguments]
                subprocess.run(tool, env={"HOME": name}, check=True, capture_output=True)

            if workload == "object":
                with (directory / "object").open("wb") as sparse:
                    sparse.truncate(size)
                nats("object", "add", "LARGE")
                arguments = ["object", "put", "LARGE", str(directory / "object"), "--no-progress"]
            else:
                nats("stream", "add", "LARGE", "--subjects", "large", "--defaults")
                arguments = ["bench", "js", "pub", "async", "large", "--stream", "LARGE", "--no-progress"]
                arguments += ["--size", str(MESSAGE_BYTES), "--msgs", str(size // MESSAGE_BYTES)]
            os.sync()
            begin = time.monotonic()
            nats(*arguments)
            os.sync()
            return size / (time.monotonic() - begin), written_bytes(server) / size


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gibibytes", type=float, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    size, commands = int(arguments.gibibytes * (1 << 30)), (our_command(), (str(find_nats_server()),))
    columns = {}
    for workload, title in (("messages", "`nats bench js pub async`, 64 KiB"), ("object", "`nats object put`")):
        rounds = [[measure(command, workload, size) for command in commands] for _ in range(arguments.rounds)]
        ours, theirs = (statistics.median(each[side][0] for each in rounds) for side in (0, 1))
        disk = synced_bytes_per_second(Path(tempfile.gettempdir()), size=size, runs=arguments.rounds)
        columns[title] = {
            "natsfleet": f"{ours / MEBIBYTE:.0f} MiB/s",
            "nats-server": f"{theirs / MEBIBYTE:.0f} MiB/s",
            "Ratio": f"{ours / theirs:.2f}x",
            "The disk's synced rate": f"{disk / MEBIBYTE:.0f} MiB/s",
            "natsfleet's share of that": f"{ours / disk:.0%}",
            "Bytes that natsfleet wrote per byte": f"{rounds[-1][0][1]:.2f}",
        }
    print(format_columns("Figure", columns))


if __name__ == "__main__":
    main()
