"""Classify the tests of external suites into stages, by the server features they need.

A test belongs to the highest stage that any of its server starts requires. JetStream features are inferred from the
test's name. `nats_c.txt` and `nats_py.txt` have one `STAGE NAME` per line, and omit tests that start no server.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

# In ascending order of required features.
STAGES = {
    "1": "core protocol, flags, readiness, lame duck",
    "2": "users, tokens, permissions, accounts",
    "3": "TLS",
    "4": "nkeys",
    "4jwt": "operator mode: JWTs, resolvers",
    "5": "websocket",
    "6": "routes",
    "7": "JetStream",
    "8": "mirrors, sources, republishing, transforms",
    "9": "message TTLs, delete markers, consumer pause, priority groups",
    "10": "atomic batches, schedules, persist mode",
    "11": "consumer reset",
    "12": "leafnode domains, cross-account streams",
    "13": "replicas",
}
# (stage, flag pattern, configuration pattern)
START_PATTERNS: Sequence[tuple[str, str, str]] = (
    ("7", r"-(js|jetstream|sd(=.*)?|store_dir)", r"\b(jetstream|leafnodes?|leaf|gateway|mqtt)\b"),
    ("6", r"-(cluster(_listen|_name)?|routes)(=.*)?", r"\b(cluster|routes)\b"),
    ("5", r"", r"\b(websocket|ws)\b"),
    ("4jwt", r"", r"\b(operators?|resolver\w*|trusted(_keys)?)\b"),
    ("4", r"", r"\bnkeys?\b"),
    ("3", r"-tls\w*(=.*)?", r"\b(tls|verify\w*)\b"),
    ("2", r"-(user|pass|auth)(=.*)?", r"\b(authorization|accounts|users|token|no_auth_user|system_account)\b"),
)
# (stage, test name pattern) for JetStream tests that need more than stage 7. The first match wins.
NAME_PATTERNS: Sequence[tuple[str, str]] = (
    ("13", r"ClusterInfo|InfoAlternates|number_of_consumer_replicas"),
    ("12", r"Domain|CrossAccount"),
    ("11", r"ConsumerReset"),
    ("10", r"AtomicBatch|PublishSchedule|allow_atomic|schedules|persist_mode"),
    ("9", r"TTL|ttl|MarkerMaxAge|Prioritized|_Overflow|_Pinned|_Unpin|consumer_pause"),
    ("8", r"V210|Mirror|RePublish|republish|transforms|[fF]ilter(s|_subjects)$"),
)
COMMENT = re.compile(r"(#|//).*")


def stage_of_start(arguments: Sequence[str], config: str) -> str:
    """Return the stage that one server start requires, given its flags and its configuration with includes resolved."""
    plain = "\n".join(COMMENT.sub("", line) for line in config.splitlines()).lower()
    for stage, flag, config_pattern in START_PATTERNS:
        if flag and any(re.fullmatch(f"-?{flag}", argument.lower()) for argument in arguments):
            return stage
        if re.search(config_pattern, plain):
            return stage
    return "1"


def highest_stage(stages: Sequence[str]) -> str:
    order = list(STAGES)
    return max(stages, key=order.index)


def stage_of_test(name: str, starts: Sequence[str]) -> str:
    """Return a test's stage, based on its server starts and its name."""
    stage = highest_stage(starts)
    later = (later for later, names in NAME_PATTERNS if re.search(names, name))
    return next(later, stage) if stage == "7" else stage


def read_list(path: Path) -> dict[str, str]:
    """Read a test list into a mapping from test name to stage."""
    tests: dict[str, str] = {}
    for line in path.read_text().splitlines():
        if line and not line.startswith("#"):
            stage, _, name = line.partition(" ")
            if stage not in STAGES:
                raise ValueError(f"{path}: expected one of the stages {list(STAGES)}, found {line!r}")
            tests[name] = stage
    return tests


def format_list(tests: dict[str, str], *, header: str) -> str:
    """Format a test list, sorted by stage and then by name."""
    order = list(STAGES)
    rows = sorted(tests.items(), key=lambda item: (order.index(item[1]), item[0]))
    return f"# {header}\n" + "".join(f"{stage} {name}\n" for name, stage in rows)
