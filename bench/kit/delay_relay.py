"""Puts the distance between two zones into the routes of a cluster."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

from bench.comparison.topologies import HOST


class DelayRelay:
    """Listens on `port` and forwards to `target`. Each direction gets half of the round trip."""

    def __init__(self, directory: Path, *, port: int, target: int, round_trip_ms: float) -> None:
        program = directory / "delay_relay"
        if not program.exists():
            subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_suffix(".c")], check=True)
        with socket.create_server((HOST, port)) as listener:
            arguments = (program, listener.fileno(), target, round(round_trip_ms * 500))
            self._process = subprocess.Popen(list(map(str, arguments)), pass_fds=[listener.fileno()])

    def stop(self) -> None:
        """End the relay and its connections."""
        self._process.kill()
        self._process.wait()
