"""The benchmark history file and build staleness checks."""

import json
import os
from pathlib import Path

from bench.comparison import history
from bench.kit.prerequisites import is_stale


def test_each_run_appends_one_line(tmp_path: Path) -> None:
    path = tmp_path / "history.ndjson"
    for commit in ("aaa", "bbb+"):
        line = history.build_entry(
            [{"case": "storm"}],
            commit=commit,
            date="2026-01-01T00:00:00+00:00",
            machine={"cpu": "x", "cores": 2},
            nats_server="2.15.1",
            rounds=5,
        )
        history.append(path, line)
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    assert [line["commit"] for line in lines] == ["aaa", "bbb+"]
    assert lines[0].keys() == {"commit", "date", "machine", "nats_server", "rounds", "rows"}
    assert lines[0]["rows"] == [{"case": "storm"}]


def test_cpu_model_is_parsed() -> None:
    assert history.cpu_model("processor\t: 0\nmodel name\t: Some CPU: fast\n") == "Some CPU: fast"
    assert history.cpu_model("") == "unknown"


def test_missing_or_outdated_target_is_stale(tmp_path: Path) -> None:
    target, source = tmp_path / "product", tmp_path / "source"
    source.write_text("")
    assert is_stale(target, [source])
    target.write_text("")
    os.utime(source, ns=(10**9, 10**9))
    os.utime(target, ns=(2 * 10**9, 2 * 10**9))
    assert not is_stale(target, [source])
    os.utime(source, ns=(3 * 10**9, 3 * 10**9))
    assert is_stale(target, [source])
