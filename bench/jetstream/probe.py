"""Measures the latency of a light, steady load from a process of its own.

Requests leave at a fixed rate whether or not earlier ones were answered, so a stall counts once for every request
that it delays. A request that fails or stays unanswered counts as TIMEOUT_S.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import math
import select
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.kit.api_client import API_PREFIX, ApiClient, ApiError

STREAM, SUBJECT = "PROBE", "probe"
# The default request timeout of the official clients.
TIMEOUT_S = 5.0
_PAYLOAD = "x" * 128
# The kinds of request, and their subjects.
REQUESTS = {
    "publish": SUBJECT,
    "stream info": f"{API_PREFIX}STREAM.INFO.{STREAM}",
    "account info": f"{API_PREFIX}INFO",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Latencies:
    """The outcome of one kind of request."""

    requests: int
    failed: int
    p50_us: float
    p99_us: float


def summarize(succeeded_s: Sequence[float], *, requests: int) -> Latencies:
    """Return the percentiles of `requests` requests, of which those with the given latencies succeeded."""
    failed = requests - len(succeeded_s)
    ordered = sorted([*succeeded_s, *[TIMEOUT_S] * failed])
    p50, p99 = (ordered[math.ceil(requests * percent / 100) - 1] * 1e6 for percent in (50, 99))
    return Latencies(requests=requests, failed=failed, p50_us=p50, p99_us=p99)


@contextlib.contextmanager
def probing(port: int, kinds: Sequence[str], *, per_second: int, user: str = "") -> Iterator[dict[str, Latencies]]:
    """Probe the existing stream PROBE during the block. The yielded mapping is filled by kind when the block ends."""
    command = [sys.executable, "-m", __name__, str(port), *kinds, "--per-second", str(per_second), "--user", user]
    repository, pipe = Path(__file__).resolve().parents[2], subprocess.PIPE
    results: dict[str, Latencies] = {}
    with subprocess.Popen(command, cwd=repository, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            yield results
            output, errors = process.communicate()
        finally:
            process.kill()
    if process.returncode != 0:
        raise ApiError(f"the probe failed: {errors.decode().strip()[-500:]}")
    results.update({kind: Latencies(**fields) for kind, fields in json.loads(output).items()})


class _Series:
    """One kind of request on its own connection."""

    def __init__(self, client: ApiClient, subject: str) -> None:
        self._client = client
        self._subject = subject
        self._sent_at: dict[int, float] = {}
        self._requests = 0
        self._succeeded_s: list[float] = []

    def fileno(self) -> int:
        return self._client.fileno()

    def send(self) -> None:
        now = time.monotonic()
        self._sent_at[self._client.send(self._subject, _PAYLOAD if self._subject == SUBJECT else "")] = now
        self._requests += 1

    def receive(self, timeout_s: float) -> None:
        responses, now = self._client.receive(timeout_s), time.monotonic()
        for response in responses:
            sent_at = self._sent_at.pop(response.token, None)
            if sent_at is not None and response.succeeded and now - sent_at < TIMEOUT_S:
                self._succeeded_s.append(now - sent_at)

    def waiting(self) -> bool:
        return bool(self._sent_at)

    def latencies(self) -> Latencies:
        return summarize(self._succeeded_s, requests=self._requests)


def _run(series: Sequence[_Series], per_second: int) -> None:
    """Send the kinds in turn, each at least once, until standard input closes. Then wait for the last responses."""
    sent, begin, stopped = 0, time.monotonic(), False
    while not stopped or sent < len(series):
        wait_s = begin + sent / (per_second * len(series)) - time.monotonic()
        for source in select.select([*series, sys.stdin], [], [], max(wait_s, 0.0))[0]:
            if isinstance(source, _Series):
                source.receive(0.0)
            else:
                stopped = True
        if wait_s <= 0:
            series[sent % len(series)].send()
            sent += 1
    end = time.monotonic() + TIMEOUT_S
    while any(one.waiting() for one in series) and (left_s := end - time.monotonic()) > 0:
        for source in select.select(series, [], [], left_s)[0]:
            source.receive(0.0)


def main() -> None:
    """Print a line when connected, probe until standard input closes, and print the latencies as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int)
    parser.add_argument("kinds", nargs="+", choices=REQUESTS)
    parser.add_argument("--per-second", type=int, required=True, help="requests of each kind")
    parser.add_argument("--user", default="")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        series = {}
        for kind in options.kinds:
            client = stack.enter_context(ApiClient(options.port, user=options.user))
            client.request_until_accepted(f"STREAM.INFO.{STREAM}")
            series[kind] = _Series(client, REQUESTS[kind])
        print("connected", flush=True)
        _run(list(series.values()), options.per_second)
    print(json.dumps({kind: dataclasses.asdict(one.latencies()) for kind, one in series.items()}))


if __name__ == "__main__":
    main()
