"""What a tiered stream with three replicas costs at two sizes, and whether it is read back whole through faults."""

from __future__ import annotations

import json
import shutil
import statistics
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.jetstream import disk
from bench.jetstream.deployment import Deployment
from bench.kit.markdown import format_table
from bench.tiers.nodes import GIB, MIB, NEAR, Site, sum_metrics
from bench.tiers.stream import Fault, NumberedStream
from tests.kit.eventually import eventually_blocking

REPLICAS: Final = 3
STEP_BYTES: Final = 512 * MIB
"""The publisher waits for the uploads after so much, which bounds the room that the replicas take."""
IDLE_S: Final = 6.0
"""A node frees its buffers after five idle seconds."""
RECOVERY_S_MAX: Final = 600.0
_POLL_S: Final = 0.02


class Costs(NamedTuple):
    """Each figure is that of one node."""

    filled_memory_mib: float
    restarted_memory_mib: float
    stream_files_mib: float
    restart_s: float
    replacement_s: float


_ROWS: Final = {
    "filled_memory_mib": "Memory after the publishes, MiB",
    "restarted_memory_mib": "Memory after a restart, MiB",
    "stream_files_mib": "The stream's files on a new node, MiB",
    "restart_s": "Restart after a kill, s",
    "replacement_s": "Start on an empty disk until healthy, s",
}


def measure_growth(
    site: Site, *, small_bytes: int, large_bytes: int, local_bytes: int, message_bytes: int, rounds: int, kills: int
) -> str:
    """Return the table and a sentence about the replay. One stream grows from the small size to the large one."""
    with site.deploy(replicas=REPLICAS) as deployment:
        stream = NumberedStream(deployment, "LONG", message_bytes=message_bytes, tier=NEAR, local_bytes=local_bytes)
        _fill(stream, small_bytes)
        small = _measure_costs(stream, rounds)
        _fill(stream, large_bytes)
        large = _measure_costs(stream, rounds)
        stored_bytes = sum_metrics(deployment, stream=stream.name)["stream_object_bytes"]
        faults: list[Fault] = [partial(_kill_leader, stream), partial(_kill_store, site)] * kills
        seconds = stream.replay(first=1, messages=stream.last_seq, faults=faults)
    rows = []
    for name, title in _ROWS.items():
        before = getattr(small, name)
        after = getattr(large, name)
        rows.append([title, f"{before:,.2f}", f"{after:,.2f}", f"{after / before:.2f}x"])
    corner = f"Each node, with {local_bytes / GIB:g} GiB local"
    table = format_table([corner, f"{small_bytes / GIB:g} GiB", f"{large_bytes / GIB:g} GiB", "Ratio"], rows)
    return (
        f"{table}\n\nAll {stream.last_seq:,} messages were read back equal in {seconds:.0f} s, through {kills} kills "
        f"each of the leader and of SeaweedFS. The objects took {stored_bytes / GIB:.2f} GiB."
    )


def _fill(stream: NumberedStream, size_bytes: int) -> None:
    """Publish until the payloads have that size."""
    while (missing := size_bytes // stream.message_bytes - stream.last_seq) > 0:
        stream.append(min(missing, STEP_BYTES // stream.message_bytes))
        stream.wait_until_tiered()


def _measure_costs(stream: NumberedStream, rounds: int) -> Costs:
    deployment = stream.deployment
    time.sleep(IDLE_S)
    filled_bytes = deployment.memory_bytes() / REPLICAS
    # Every node restarts, so that none keeps memory from the publishes.
    restarts_s = [_restart_follower(stream, number) for number in range(REPLICAS)]
    restarted_bytes = deployment.memory_bytes() / REPLICAS
    new_node = REPLICAS - 1
    replacements_s = [_restart_follower(stream, new_node, is_wiped=True) for _ in range(rounds)]
    return Costs(
        filled_memory_mib=filled_bytes / MIB,
        restarted_memory_mib=restarted_bytes / MIB,
        stream_files_mib=_count_bytes(_find_store(deployment, new_node) / "jetstream" / "streams") / MIB,
        restart_s=statistics.median(restarts_s),
        replacement_s=statistics.median(replacements_s),
    )


def _restart_follower(stream: NumberedStream, number: int, *, is_wiped: bool = False) -> float:
    """Kill a node, and return the seconds from its start until it is healthy. No store is in the page cache."""
    deployment = stream.deployment
    _find_leader(stream, other_than=number)
    deployment.server(number).kill()
    if is_wiped:
        shutil.rmtree(_find_store(deployment, number))
    disk.evict(deployment.store)
    begin = time.monotonic()
    deployment.server(number).start(RECOVERY_S_MAX)
    deployment.wait_healthy(number, RECOVERY_S_MAX)
    eventually_blocking(partial(_is_current, stream), within_s=RECOVERY_S_MAX, poll_s=_POLL_S)
    return time.monotonic() - begin


def _is_current(stream: NumberedStream) -> bool:
    followers = stream.deployment.call(f"STREAM.INFO.{stream.name}")["cluster"].get("replicas", [])
    return len(followers) == REPLICAS - 1 and all(each["current"] for each in followers)


def _find_leader(stream: NumberedStream, *, other_than: int) -> int:
    """Return the number of the stream's leader, after the node `other_than` has stepped down if it was that."""
    deployment = stream.deployment
    unwanted = f"n{other_than}"

    def find() -> str:
        leader: str = deployment.call(f"STREAM.INFO.{stream.name}")["cluster"].get("leader", "")
        if leader != unwanted:
            return leader
        successor = {"placement": {"preferred": f"n{(other_than + 1) % REPLICAS}"}}
        with deployment.client() as client:
            client.request(f"STREAM.LEADER.STEPDOWN.{stream.name}", json.dumps(successor))
        return ""

    return int(eventually_blocking(find, what=f"a leader other than {unwanted}").removeprefix("n"))


def _kill_leader(stream: NumberedStream) -> None:
    """The reader's own node stays up, and the killed one returns after the election."""
    deployment = stream.deployment
    leader = _find_leader(stream, other_than=0)
    deployment.server(leader).kill()
    _find_leader(stream, other_than=leader)
    deployment.server(leader).start(RECOVERY_S_MAX)
    deployment.wait_healthy(leader, RECOVERY_S_MAX)


def _kill_store(site: Site) -> None:
    site.s3.kill()
    site.s3.start()


def _find_store(deployment: Deployment, number: int) -> Path:
    return deployment.store / f"ours-{number}"


def _count_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The node may delete a file at any time.
            total += path.stat().st_size
    return total
