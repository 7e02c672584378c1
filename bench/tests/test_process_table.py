"""Process trees and CPU times from /proc."""

import os
import subprocess
import sys

import pytest

from bench.kit.process_table import ProcessStat, cpu_seconds, descendants, parse_stat, process_tree


def stat(pid: int, parent: int) -> ProcessStat:
    return ProcessStat(pid=pid, parent=parent, cpu_ticks=0)


def test_parses_name_with_spaces_and_parentheses() -> None:
    line = "77 (we) ird (x) S 12 77 77 0 -1 4194560 100 0 0 0 21 34 5 6 20 0 1 0 100 1 2 3\n"
    assert parse_stat(line) == ProcessStat(pid=77, parent=12, cpu_ticks=55)


@pytest.mark.parametrize("line", ["", "77 (short) S 1", "no brackets at all"])
def test_malformed_stat_is_rejected(line: str) -> None:
    with pytest.raises(ValueError, match="stat"):
        parse_stat(line)


def test_descendants_exclude_unrelated_processes() -> None:
    table = [stat(1, 0), stat(10, 1), stat(11, 10), stat(12, 11), stat(13, 10), stat(20, 1)]
    assert descendants(10, table) == (10, 11, 12, 13)


def test_missing_root_has_no_descendants() -> None:
    assert descendants(99, [stat(1, 0), stat(100, 99)]) == ()


def test_parent_cycle_terminates() -> None:
    assert descendants(1, [stat(1, 2), stat(2, 1)]) == (1, 2)


def test_process_tree_includes_child() -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        assert {os.getpid(), child.pid} <= set(process_tree(os.getpid()))
        child.communicate(b"\n")


def test_cpu_time_ignores_missing_processes() -> None:
    spent = cpu_seconds([os.getpid()])
    assert 0 < spent <= sum(os.times()[:2]) + 0.05
    assert cpu_seconds([2**22 + 1]) == 0
