"""Filling the performance page and drawing its chart."""

import importlib.util
from xml.etree import ElementTree

import msgspec
import pytest

from bench.comparison.cases import all_cases
from bench.report import chart, page
from bench.report.command_line import PAGE, read_results
from bench.report.figures import Result, Side


def result(case, *, ours=300.0, theirs=100.0, **more):
    def side(value, **others):
        return Side(per_second=value, cpu_s_per_million=1 / value, memory_mib=value, idle_cpu_ms=value, **others)

    return Result(case=case, ours=side(ours), theirs=side(theirs, **more))


def test_tables_keep_their_text_and_get_new_figures():
    text = (
        "| Case | Load | 1 KiB |\n|---|---|---|\n| `pub-1-S` | no subscriber | old |\n\nProse.\n\n"
        "| Case | Figure | natsfleet | Ratio |\n|---|---|---|---|\n| `storm` | memory | old | old |\n"
    )
    results = {"pub-1-1024": result("pub-1-1024", errors=("timeout",)), "storm": result("storm", generator_busy=1.0)}
    assert page.list_cases(text) == list(results)
    assert page.fill_tables(text, results.get) == (
        "| Case | Load | 1 KiB |\n|---|---|---|\n| `pub-1-S` | no subscriber | 3.00† (0.33) |\n\nProse.\n\n"
        "| Case | Figure | natsfleet | Ratio |\n|---|---|---|---|\n| `storm` | memory | 300 MiB | 3.00\\* |\n"
    )


def test_blocks_get_the_output_of_their_own_command():
    text = "<!-- run: python -m a -->\nold\n<!-- end -->\nProse.\n<!-- run: python -m b -->\n<!-- end -->\n"
    assert page.list_commands(text) == ["python -m a", "python -m b"]
    assert page.fill_blocks(text, {"python -m a": "A \\1\n", "python -m b": "B\n"}) == (
        "<!-- run: python -m a -->\n`python -m a`\n\nA \\1\n<!-- end -->\nProse.\n"
        "<!-- run: python -m b -->\n`python -m b`\n\nB\n<!-- end -->\n"
    )


def test_page_names_only_benchmarks_that_exist():
    cases = set(page.list_cases(PAGE.read_text()))
    assert {bar.case for bar in chart.BARS} <= cases <= {case.name for case in all_cases()}
    commands = [command.split() for command in page.list_commands(PAGE.read_text())]
    assert commands and all(words[:2] == ["python", "-m"] and importlib.util.find_spec(words[2]) for words in commands)


def test_chart_counts_more_memory_as_a_loss():
    drawing = ElementTree.fromstring(chart.draw({bar.case: result(bar.case) for bar in chart.BARS}))
    labels = [element.text for element in drawing if element.tag.endswith("text")][3::2]
    colours = dict(zip(labels, [each.get("fill") for each in drawing if each.tag.endswith("rect")][1:], strict=True))
    losses = {label for label, colour in colours.items() if colour != colours["Key-value get, R1"]}
    assert losses == set(labels[-3:]) == {label for label in labels if label.startswith(("Memory", "CPU"))}


def test_chart_needs_both_servers():
    with pytest.raises(LookupError, match="both servers"):
        chart.draw({bar.case: Result(case=bar.case, ours=Side(per_second=1), theirs=Side()) for bar in chart.BARS})


def test_case_that_natsfleet_failed_is_measured_again(tmp_path):
    failed = Result(case="storm", ours=Side(errors=("round 1: lost",)), theirs=Side())
    (tmp_path / "cases-000.json").write_bytes(msgspec.json.encode([failed, result("startup", errors=("slow",))]))
    assert list(read_results(tmp_path)) == ["startup"]
