"""Back up generated JetStream states, restore them on another node, and compare how both nodes go on.

    python -m tests.differential.jetstream.restores [--first SEED] [--count N] [--jobs N] [--nodes 3]

Each state ends with a dry run and a restore, every other one over streams that have changed since. Three in twenty
restores are killed and run again. Both nodes then get the same 50 further operations. Their limits change every 20 seeds.
"""

from __future__ import annotations

import argparse
import base64
import io
import json
import multiprocessing
import re
import subprocess
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, redirect_stderr, redirect_stdout
from functools import partial
from itertools import groupby
from random import Random

from msgspec.structs import replace

from natsfleet.tools.backup import app, restore_app
from tests.differential.jetstream.differences import Difference
from tests.differential.jetstream.driver import Driver
from tests.differential.jetstream.fields import HOUR
from tests.differential.jetstream.generation import Builder
from tests.differential.jetstream.lockstep import Pair, Patience
from tests.differential.jetstream.operations import Api, Consumer, Json, Leave, Operation, Publish, ReadAll, encode
from tests.differential.jetstream.situations import History, Step
from tests.differential.jetstream.targets import Target
from tests.kit.servers import ServerKind, find_natsfleet

FURTHER_OPERATIONS = 50
SEEDS_PER_LIMITS = 20
RENAMED = "-later"
AREAS = ("stream_config", "consumer_config", "publish_headers", "batches", "pulls_acks", "pulls_acks", "sourcing")
PATIENCE = Patience(agreeing_rounds=1, rounds=30, timeout_s=2.0)
ACCOUNT_LIMITS = {
    "max_streams": [1, 3],
    "max_consumers": [1, 2],
    "max_ack_pending": [1, 2, 2000],
    "max_file": [200, 1000, 1 << 20],
    "max_memory": [100, 1 << 20],
    "disk_max_stream_bytes": [400],
}
SERVER_LIMITS = {"max_ack_pending": [2, 2000], "max_request_batch": [2], "duplicate_window": ['"100s"', '"1h"']}
KILL_AFTER = ("Restoring run", "[1/", "[1/", "[2/", "is active", "Deleting")
# Atomic batches can take an account further above a tiny limit than the margin of a restore.
HINTS = {"add --delete-first": ["--delete-first"], "of the system account": ["--user=sys", "--password=sys"]}
IGNORED = (
    "/last_active: ",
    # A restored mirror or source connects anew, which resets its consumer and its wait for an origin that is silent.
    r"MSG_TERMINATED\.S#\.JS_(SRC|MIRROR)/[0#]/consumer_seq",
    "/error: .*no response from the origin stream",
    r"ADVISORY\.CONSUMER\.(CREATED|DELETED)\.S#\.JS_(SRC|MIRROR)/",
)


class RestoredPair(Pair):
    def _is_skipped(self, difference: Difference, history: History) -> bool:
        """A mirror that connects anew also skips what its origin has removed, which shows while it has no message."""
        call, _, field = difference.path.removeprefix("state/").partition("/state/")
        info = history.steps[-1].before.get(call, {})
        is_empty_mirror = "mirror" in info.get("config", {}) and not info["state"]["messages"]
        is_skip = is_empty_mirror and field in ("first_seq", "last_seq") and difference.actual > difference.expected
        is_timed = is_lag_of_failing_source(difference, history) or is_timeout_of_earlier_batch(difference)
        return is_skip or is_timed or super()._is_skipped(difference, history)


def is_timeout_of_earlier_batch(difference: Difference) -> bool:
    """A batch that was open at the backup exists only on the original, where it times out in a slow run."""
    advisory = difference.expected if "BATCH_ABANDONED" in difference.path else None
    is_timeout = isinstance(advisory, dict) and advisory.get("reason") == "timeout"
    return is_timeout and not advisory["batch"].endswith(RENAMED)


def is_lag_of_failing_source(difference: Difference, history: History) -> bool:
    """A source that cannot store its next message learns its lag only when it tries again, which a timer decides."""
    if not (found := re.fullmatch(r"state/([^/]+)/(?:mirror|sources/(\d+))/lag", difference.path)):
        return False
    info = history.steps[-1].after[found[1]]
    return bool((info["sources"][int(found[2])] if found[2] else info["mirror"]).get("error"))


class SeededBuilder(Builder):
    """Draws from a seed, so that a failure can be repeated by its number."""

    def __init__(self, dice: Random, nodes: int) -> None:
        super().__init__(None, nodes)
        self.pick, self.is_sourcing = dice.choice, False

    def merge(self, table: Sequence[Json], most: int, bad: Sequence[Json] = ()) -> Json:
        """A source that waits for room holds messages in memory. They are in no backup once the origin has lost them."""
        return super().merge([each for each in table if not (self.is_sourcing and "discard" in each)], most, bad)

    def draw_area(self, area: str) -> list[Operation]:
        self.is_sourcing = self.is_sourcing or area == "sourcing"
        getattr(self, area)()
        return self.take()

    def take(self) -> list[Operation]:
        taken, self.sequence[:] = list(self.sequence), []
        return taken

    def go_on(self, count: int) -> list[Operation]:
        """Return further operations of all kinds."""
        while len(self.sequence) < count:
            rules = [self.publish, self.publish_with_headers] * 3 + [self.create_usable_consumer, self.get]
            rules += [self.consume, self.ack] * 4 + [self.disturb_consumers] if self.consumers else []
            self.steps(1, *rules, self.remove_messages, self.update_stream, self.atomic_batch)
        return self.take()[:count]


def draw_limits(seed: int, table: Json) -> Json:
    dice = Random(f"{seed // SEEDS_PER_LIMITS} {sorted(table)}")
    return {key: dice.choice(values) for key, values in table.items() if dice.random() < 0.25}


def draw_target(seed: int, nodes: int) -> Target:
    account, server = (
        ", ".join(f"{key}: {value}" for key, value in draw_limits(seed, table).items())
        for table in (ACCOUNT_LIMITS, SERVER_LIMITS)
    )
    users = f"""
        accounts {{
          APP {{ jetstream {{ {account} }}, users: [{{user: app, password: app}}] }}
          SYS {{ users: [{{user: sys, password: sys}}] }}
        }}
        system_account: SYS, no_auth_user: app, fleet {{ backup_grant: restore }}"""
    return Target(ServerKind.NATSFLEET, nodes, jetstream=f"limits {{ {server} }}", more=users)


def run_command(main, target: Target, *arguments: str) -> Json:
    """Run a command in this process, which saves the time to start one."""
    server, output = target.server(), io.StringIO()
    with redirect_stdout(output), redirect_stderr(io.StringIO()):
        main([*arguments, f"--server=nats://{server.host}:{server.client_port}", "--json"])
    return json.loads(output.getvalue())


def run_killed(target: Target, dice: Random, *arguments: str) -> bool:
    """Kill a restore once it has printed a certain line. Return whether it was still running then."""
    server, text = target.server(), dice.choice(KILL_AFTER)
    command = [find_natsfleet(), "restore", *arguments, f"--server=nats://{server.host}:{server.client_port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout:
            if text in line or "is active" in line:
                break
        process.kill()
    return process.returncode < 0


def run_alone(driver: Driver, operations: Sequence[Operation], *, first_step: int) -> None:
    for step, operation in enumerate(operations, first_step):
        driver.begin(step, operation)
        driver.wait()
        driver.observe_settled()
        driver.end()


def rename_forgotten_ids(operations: Sequence[Operation], stored: set[str]) -> list[Operation]:
    """A backup has the IDs of its messages, but not those of removed ones, which the original may still remember.

    Nor does it have the batches that were not committed.
    """

    def rename(name: str, text: str) -> str:
        is_forgotten = name == "Nats-Batch-Id" or (name.endswith("Msg-Id") and text and text not in stored)
        return text + RENAMED if is_forgotten else text

    return [
        replace(each, headers={name: rename(name, text) for name, text in each.headers.items()})
        if isinstance(each, Publish)
        else each
        for each in operations
    ]


def unpin(builder: Builder) -> list[Operation]:
    """A pin belongs to a client of the original, as an open pull does."""
    return [Api(f"CONSUMER.UNPIN.S1.{name}", {"group": "g"}) for name in builder.consumers]


def delete_expiring_consumers(driver: Driver) -> list[Operation]:
    """A consumer with the default threshold of five seconds would expire on the original first."""
    return [
        Api(call.replace("INFO", "DELETE", 1))
        for call, info in driver.state.items()
        if 0 < info.get("config", {}).get("inactive_threshold", 0) < HOUR
    ]


def drop_undefined(operations: Sequence[Operation], original: Driver) -> list[Operation]:
    """Leave out gets that a mirror may answer too, and expectations of a last message ID that the backup lacks."""
    has_mirror = any(info.get("config", {}).get("mirror_direct") for info in original.state.values())
    lacks_id = has_lost_last_message(original)
    return [
        each
        for each in operations
        if not (lacks_id and isinstance(each, Publish) and "Nats-Expected-Last-Msg-Id" in each.headers)
        and not (has_mirror and isinstance(each, Api) and each.call.startswith("DIRECT"))
    ]


def has_lost_last_message(driver: Driver) -> bool:
    states = [info["state"] for info in driver.state.values() if "state" in info]
    return any(
        each["last_seq"] and (not each["messages"] or each["last_seq"] in each.get("deleted", ())) for each in states
    )


def read_ids(driver: Driver) -> set[str]:
    """Return the message IDs that every stream with messages has."""
    driver.begin(0, ReadAll())
    driver.wait()
    by_stream = {call.rpartition(".")[2].lower(): set() for call in driver.state if call.startswith("STREAM")}
    for sid, replies in driver.connection.received.items():
        for reply in replies if sid.startswith("stored:") else ():
            headers = base64.b64decode(reply.json().get("message", {}).get("hdrs", "")).decode()
            by_stream[sid.split(":")[1]].update(re.findall(r"Nats-Msg-Id: (\S+)", headers))
    driver.end()
    return set.intersection(*by_stream.values()) if by_stream else set()


def follow_hints(target: Target, folder: str, flags: list[str], counts: Counter) -> Json:
    """Add to `flags` what the dry run asks for, and return its last result."""
    while not (dry := run_command(restore_app.main, target, folder, *flags, "--dry-run"))["ok"]:
        hint = next((hint for hint, more in HINTS.items() if hint in dry["error"] and more[0] not in flags), None)
        if hint is None:
            break
        counts[f"after the hint '{hint}'"] += 1
        flags += HINTS[hint]
    return dry


def restore(target: Target, dice: Random, folder: str, flags: list[str], *, is_killed: bool, counts: Counter) -> None:
    assert (dry := follow_hints(target, folder, flags, counts))["ok"], dry
    if is_killed:
        counts["killed"] += run_killed(target, dice, folder, *flags)
        # A restore that was killed after its last activation has left nothing to resume.
        if "these streams exist" in (dry := follow_hints(target, folder, flags, counts)).get("error", ""):
            return
        assert dry["ok"], dry
    assert (result := run_command(restore_app.main, target, folder, *flags))["ok"], result


def check(seed: int, original: Target, other: Target, counts: Counter) -> None:
    dice, pair = Random(seed), RestoredPair(original, other, ignored=IGNORED)
    builder = SeededBuilder(dice, original.nodes)
    drivers = first, second = Driver(original, seed), Driver(other, seed)
    is_over_live, operations = seed % 2 == 1, []
    # When a source waits for room, a timer decides what is stored next.
    is_tight = any(draw_limits(seed, ACCOUNT_LIMITS).get(key, 1 << 20) < 1 << 20 for key in ("max_file", "max_memory"))
    try:
        while not any("config" in info for info in first.state.values()):
            drawn = [*builder.draw_area(dice.choice(AREAS[:-1] if is_tight else AREAS)), Leave(), *unpin(builder)]
            run_alone(first, drawn, first_step=len(operations))
            operations += drawn
        deletions = delete_expiring_consumers(first)
        run_alone(first, deletions, first_step=len(operations))
        operations += deletions
        if is_over_live:
            run_alone(second, [*operations, *builder.go_on(5), Leave()], first_step=0)
            second.delete_streams(sparing=first)
        later = rename_forgotten_ids(builder.go_on(2 * FURTHER_OPERATIONS), read_ids(first))
        later = [ReadAll(), *drop_undefined(later, first)[:FURTHER_OPERATIONS], ReadAll()]
        with tempfile.TemporaryDirectory() as folder:
            assert (result := run_command(app.main, original, folder))["ok"], result
            flags = ["--replace"] * is_over_live
            restore(other, dice, folder, flags, is_killed=seed % 20 in (0, 5, 11), counts=counts)
        second.adopt(first)
        for driver in drivers:
            driver.return_deliveries()
        history = History(original.nodes)
        for step, operation in enumerate(later, 1000):
            # An origin removes a copied message on a timer, which decides where a new consumer starts.
            for driver in drivers if isinstance(operation, ReadAll | Consumer) else ():
                driver.wait_for_source_acks()
            if isinstance(operation, ReadAll):
                # A removal can come between the two observations. Both read the same sequences, and are then compared.
                second.state = first.state
            operations.append(operation)
            history.steps.append(Step(operation, before=first.state))
            difference = pair.take_step(drivers, step, history, PATIENCE)
            assert difference is None, f"{difference.signature}\n{difference}\n{encode(operations)}"
            for driver in drivers:
                driver.end()
    finally:
        for driver in drivers:
            driver.delete_streams()
            driver.connection.close()


def check_seeds(seeds: Sequence[int], *, nodes: int = 1) -> Counter:
    """Check seeds that share their limits. Print the failures, and return the counts."""
    counts = Counter()
    with ExitStack() as stack:
        targets = [stack.enter_context(closing(draw_target(seeds[0], nodes))) for _ in range(2)]
        for seed in seeds:
            try:
                check(seed, *targets, counts)
                counts["passed"] += 1
            except Exception:
                counts["failed"] += 1
                print(f"seed {seed}: {traceback.format_exc(limit=-1)}", flush=True)
                for target in targets:
                    target.close()
    return counts


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.differential.jetstream.restores")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=2000, help="the number of seeds")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.count)
    groups = [list(group) for _, group in groupby(seeds, key=lambda seed: seed // SEEDS_PER_LIMITS)]
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        counts = sum(pool.map(partial(check_seeds, nodes=options.nodes), groups), Counter())
    others = "".join(f", {count} {name}" for name, count in counts.items() if name not in ("passed", "failed"))
    print(f"{counts['passed']} passed, {counts['failed']} failed{others}")
    return int(counts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
