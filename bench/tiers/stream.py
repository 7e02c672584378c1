"""A stream whose payloads follow from their sequences. nats.go publishes them, and checks each one that it reads."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Final

from bench.comparison.rounds import RoundFailedError
from bench.jetstream.deployment import Deployment
from bench.jetstream.go_client import expect_line, resume
from bench.kit.prerequisites import build_go_client
from bench.tiers.nodes import MIB, sum_metrics

UNUPLOADED_BYTES_MAX: Final = 32 * MIB
"""The messages that wait for their object to fill, and the rest of a block that is partly uploaded."""
_CLIENT_TIMEOUT: Final = "2h"
_CLIENT_ENVIRONMENT: Final = {"GOGC": "800"}
"""With its small heap, the client would otherwise spend much of the machine's time on garbage collection."""
_UPLOAD_TIMEOUT_S: Final = 300.0
_POLL_S: Final = 0.5

Fault = Callable[[], None]


class NumberedStream:
    """Creates the stream, with a replica on each node. Without a `tier` it is an ordinary one. Clients use node 0."""

    def __init__(
        self, deployment: Deployment, name: str, *, message_bytes: int, tier: str = "", local_bytes: int = 0
    ) -> None:
        self.deployment = deployment
        self.name = name
        self.tier = tier
        self.message_bytes = message_bytes
        self.last_seq = 0
        self._local_bytes = local_bytes
        metadata = {"natsfleet.tier": tier, "natsfleet.tier.keep_local": f"{local_bytes}B"} if tier else {}
        deployment.create_stream(name, f"{name}.*", metadata=metadata)

    def append(self, messages: int, *, per_second: int = 0) -> float:
        """Publish messages, and return the seconds until the last was acknowledged."""
        seconds = self._run("append", first=self.last_seq + 1, messages=messages, flags=["--rate", str(per_second)])
        self.last_seq += messages
        return seconds

    def replay(self, *, first: int, messages: int, faults: Sequence[Fault] = ()) -> float:
        """Read messages while the faults happen at equal distances, and return the seconds that it took.

        Raise RoundFailedError unless each message arrives once, in order, and as it was published.
        """
        flags = ["--pauses", str(len(faults))]
        return self._run("replay", first=first, messages=messages, flags=flags, faults=faults)

    def _run(
        self, load: str, *, first: int, messages: int, flags: Sequence[str], faults: Sequence[Fault] = ()
    ) -> float:
        command = [str(build_go_client()), "--url", self.deployment.url(0), "--timeout", _CLIENT_TIMEOUT, *flags]
        command += ["--load", load, "--stream", self.name, "--size", str(self.message_bytes)]
        command += ["--first", str(first), "--messages", str(messages)]
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, env=_CLIENT_ENVIRONMENT
        ) as client:
            try:
                expect_line(client, "ready\n")
                begin = time.monotonic()
                resume(client)
                for fault in faults:
                    expect_line(client, "pause\n")
                    resume(client)
                    fault()
                expect_line(client, "done\n")
                return time.monotonic() - begin
            finally:
                client.kill()

    def wait_until_tiered(self) -> None:
        """Wait until the leader has no more on its disk than it should keep."""
        if not self.tier:
            return
        total_bytes = self.deployment.call(f"STREAM.INFO.{self.name}")["state"]["bytes"]
        wanted_bytes = total_bytes - self._local_bytes - UNUPLOADED_BYTES_MAX
        end = time.monotonic() + _UPLOAD_TIMEOUT_S
        while (metrics := sum_metrics(self.deployment, stream=self.name)).get("stream_tiered_bytes", 0) < wanted_bytes:
            if time.monotonic() > end:
                raise RoundFailedError(f"{self.name} was not in its tier after {_UPLOAD_TIMEOUT_S:.0f} s: {metrics}")
            time.sleep(_POLL_S)
