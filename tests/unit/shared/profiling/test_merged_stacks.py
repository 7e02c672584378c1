"""Merging of native and Python stacks, and memory profiles."""

from __future__ import annotations

from natsfleet.shared.profiling.merged_stacks import format_threads, merge_samples
from natsfleet.shared.profiling.profiler import memory_samples

LOCATIONS = [
    [("sha256", "", 0)],
    [("_PyEval_EvalFrameDefault", "ceval.c", 1)],
    [("main", "", 0)],
    [("forward", "run.rs", 2)],
]


def test_python_frames_replace_interpreter_frames() -> None:
    rows = [
        ("nf-router", True, 4, [0, 1, 2], 1, 10),
        ("nf-router", True, 5, [0, 1, 2], 2, 20),
        ("engine", False, 0, [3], 1, 7),
    ]
    python = [("serve", "loop.py", 3)]
    result = {sample.labels["thread"]: sample for sample in merge_samples(rows, LOCATIONS, {4: python, 5: python})}
    assert result["nf-router"].stack == ((("sha256", "", 0),), (("serve", "loop.py", 3),))
    assert result["nf-router"].values == (3, 30)
    assert result["engine"].stack == ((("forward", "run.rs", 2),),)


def test_sample_without_python_stack_is_unchanged() -> None:
    (result,) = merge_samples([("nf-router", True, 4, [0, 1, 2], 1, 10)], LOCATIONS, {})
    assert len(result.stack) == 3


def test_thread_dump_includes_names() -> None:
    assert format_threads([("engine", False, 0, [3], 1, 7)], LOCATIONS) == "native thread engine:\n  forward run.rs:2\n"


def test_memory_is_grouped_by_category() -> None:
    lines = [
        "7f00-7f10 r-xp 00000000 08:01 12      /lib/libc.so.6\n",
        "Size: 64 kB\n",
        "Rss:                  40 kB\n",
        "7f10-7f20 rw-p 00000000 00:00 0 \n",
        "Rss:                   8 kB\n",
        "7f20-7f30 rw-p 00000000 00:00 0 \n",
        "Rss:                   4 kB\n",
        "7f30-7f40 ---p 00000000 00:00 0 \n",
        "Rss:                   0 kB\n",
    ]
    result = {sample.stack[0][0][0].partition(":")[0]: sample.values for sample in memory_samples(lines)}
    assert result == {"libc.so.6": (1, 40960), "anonymous": (3, 12288)}
