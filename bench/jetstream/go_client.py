"""Workloads driven by nats.go, through the program in `bench/go_client`."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass

from bench.comparison.features import Feature
from bench.comparison.rounds import RoundFailedError
from bench.jetstream.tool_meter import ToolMeter
from bench.jetstream.workload import Setting
from bench.kit import process_table
from bench.kit.prerequisites import build_go_client


@dataclass(frozen=True, slots=True)
class GoLoad:
    """One load of the program. In each round, it creates its streams, checks its effect and deletes them."""

    feature: Feature

    def prepare(self, setting: Setting) -> None:
        setting.deployment.wait_for_all_servers()

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment = setting.deployment
        messages = setting.count(self.feature.per_second)
        command = self._build_command(setting, messages=messages, server=number)
        pipe = subprocess.PIPE
        # The program has a time limit of its own, and ends when its input is closed.
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True) as client:
            expect_line(client, "ready\n")
            deployment.settle()
            meter = ToolMeter(deployment.processes(), lambda: process_table.cpu_seconds([client.pid]))
            resume(client)
            expect_line(client, "done\n")
            run = meter.finish()
            resume(client)
            expect_line(client, "")
        return run.metrics(messages, per_second=messages / run.seconds)

    def _build_command(self, setting: Setting, *, messages: int, server: int) -> list[str]:
        deployment = setting.deployment
        command = [str(build_go_client()), "--url", deployment.url(server), "--replicas", str(deployment.replicas)]
        command += ["--load", self.feature.load, "--size", str(self.feature.size), "--messages", str(messages)]
        if deployment.certificate is not None:
            command += ["--ca", str(deployment.certificate.certificate)]
        if deployment.is_natsfleet:
            command.append("--has-dead-letters")
        return command


def expect_line(client: subprocess.Popen[str], expected: str) -> None:
    """Read a line, which is empty at the end of the output. Anything else than `expected` is an error message."""
    assert client.stdout is not None
    line = client.stdout.readline()
    if line != expected:
        raise RoundFailedError(f"the Go client has failed: {line.strip() or 'it gave no reason'}")


def resume(client: subprocess.Popen[str]) -> None:
    """Let the program go on after a line that it has printed."""
    print(file=client.stdin, flush=True)
