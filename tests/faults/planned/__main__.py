"""Prints what clients notice of planned events: python -m tests.faults.planned [--server real] [EVENT=COUNT ...]"""

import argparse
import sys
import tempfile
from pathlib import Path

import trio

from tests.faults.planned.clients import client_command, list_errors
from tests.faults.planned.events import planned_events
from tests.kit.servers import ServerKind

EVENTS = ["step_down=100", "move=20", "scale=20", "rolling_restart=5", "kill=100"]
VIOLATIONS = ("corrupt object", "duplicate")


async def measure(kind, event, count, commands):
    """Print a row, and return whether the clients have noticed only what they may."""
    with tempfile.TemporaryDirectory() as folder:
        async with planned_events(kind, Path(folder)) as events:
            reports = await events.run(event, count, commands)
    tallies = {f"{client} {operation}": tally for client, each in reports.items() for operation, tally in each.items()}
    errors, slowest = list_errors(reports), sorted(tallies, key=lambda name: -tallies[name]["longest_s"])[:4]
    total, own = (sum(tally[field] for tally in tallies.values()) for field in ("count", "at_reconnect"))
    waits = ", ".join(f"{name} {tallies[name]['longest_s'] * 1000:.0f} ms" for name in slowest)
    print(
        f"| {count} x {event} | {total} operations | {sum(errors.values())} failed | {own} at a reconnect | {waits} |"
    )
    for text, times in errors.items():
        print(f"|   {times} x {text}")
    return not any(event != "kill" or text.endswith(VIOLATIONS) for text in errors)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", choices=[kind.value for kind in ServerKind], default=ServerKind.NATSFLEET.value)
    parser.add_argument("events", nargs="*", default=EVENTS, metavar="EVENT=COUNT", help=f"default: {' '.join(EVENTS)}")
    arguments = parser.parse_args()
    commands = {name: client_command(name) for name in ("nats.go", "nats-py")}
    runs = [each.split("=") for each in arguments.events]
    passed = [trio.run(measure, ServerKind(arguments.server), event, int(count), commands) for event, count in runs]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
