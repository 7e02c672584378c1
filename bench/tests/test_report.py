"""Filling the performance page and drawing its chart."""

import importlib.util
import re
import sys
from pathlib import Path
from xml.etree import ElementTree

import msgspec
import pytest

from bench.comparison.cases import all_cases
from bench.report import chart, command_line, page, summary
from bench.report.command_line import PAGE, SLOW_DISK, read_output, read_results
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


def test_busiest_thread_stands_beside_all_of_nats_server() -> None:
    text = "| Case | Figure | natsfleet | nats-server | Ratio |\n|---|---|---|---|---|\n"
    text += "| `storm` | busiest thread | old | old | old |\n"
    ours = Side(cpu_s_per_million=2.0, busiest_thread_us=1.0)
    theirs = Side(cpu_s_per_million=5.0, busiest_thread_us=3.0)
    filled = page.fill_tables(text, lambda case: Result(case=case, ours=ours, theirs=theirs))
    assert filled.endswith("| busiest thread | 1.00 µs | 5.00 µs | 0.20 |\n")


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
    commands = [command.removeprefix(SLOW_DISK).split() for command in page.list_commands(PAGE.read_text())]
    assert commands and all(words[:2] == ["python", "-m"] and importlib.util.find_spec(words[2]) for words in commands)


def list_hand_made_rows(text: str) -> list[str]:
    """Return the table rows that a run would leave as they are."""
    emptied = page.fill_blocks(text, dict.fromkeys(page.list_commands(text), ""))
    tables = re.findall(r"(?:^ *\|.*\n)+", emptied, re.MULTILINE)
    return [row for table in tables if not page.list_cases(table) for row in table.splitlines()]


def test_page_has_no_table_outside_its_generated_parts() -> None:
    table = "| Command | Time |\n|---|---|\n| `make` | 472 s |\n"
    assert list_hand_made_rows(PAGE.read_text()) == []
    assert list_hand_made_rows(f"{PAGE.read_text()}\n{table}") == table.splitlines()


def test_run_removes_the_notes_about_missing_figures() -> None:
    text = PAGE.read_text()
    filled = page.fill_tables(page.fill_blocks(text, dict.fromkeys(page.list_commands(text), "output")), result)
    assert "measured yet" not in filled


def test_command_behind_a_wrapper_gets_this_python(tmp_path: Path) -> None:
    assert read_output("env python -c 'import sys; print(sys.executable)'", tmp_path) == f"{sys.executable}\n"


def test_run_ends_at_once_without_the_slow_disk(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(command_line, "SLOW_DISK", "false")
    monkeypatch.setattr(command_line, "our_command", lambda: pytest.fail("the run has gone on"))
    monkeypatch.setattr(sys, "argv", ["report"])
    assert command_line.main() == 1
    assert "Nothing was measured" in capsys.readouterr().err


def test_summary_of_the_page_agrees_with_its_tables() -> None:
    text = PAGE.read_text()
    [commit] = re.findall(r"^These results were measured at commit `(\w+)`", text, re.MULTILINE)
    assert summary.fill(text, commit + "+" * ("with uncommitted changes" in text)) == text


def test_summary_links_to_the_section_of_each_case() -> None:
    sections = {section.partition("\n")[0]: section for section in PAGE.read_text().split("\n## ")}
    assert all(each.case in page.read_rows(sections[each.section]) for each in summary.HEADLINES)


def test_summary_follows_a_new_run() -> None:
    def measure(case: str) -> Result:
        ours, theirs = (Side(per_second=value, memory_mib=value, bytes_per_connection=value) for value in (100, 400))
        return Result(case=case, ours=ours, theirs=theirs)

    text = summary.fill(page.fill_tables(PAGE.read_text(), measure), "0123456789abcdef+")
    assert re.findall(r"^\d+\. \*\*(.+?):", text, re.MULTILINE) == ["Slower"] * 8 + ["Less memory"] * 2
    assert "at 0.25 times nats-server's rate: " in text
    assert "at commit `01234567`, with uncommitted changes." in text


@pytest.mark.parametrize(
    ("one", "three", "verdict"),
    [("1,200", "1.01‡", "Faster"), ("0.99", "0.50", "Slower"), ("2.00", "0.50", "Mixed"), ("1.00", "1.00", "Equal")],
)
def test_verdict_follows_all_ratios(one: str, three: str, verdict: str) -> None:
    headline = summary.Headline("get-R", "Core NATS", "{R1} and {R3}.", ("R1", "R3"))
    words = headline.format({"R1": f"{one} (9.00)", "R3": f"{three} (0.10)"})
    assert words == f"**{verdict}:** {one} and {three}. ([Core NATS](#core-nats), `get-R`)"


def test_summary_needs_both_servers() -> None:
    with pytest.raises(LookupError, match="both servers"):
        summary.HEADLINES[0].format({"Ratio": "-"})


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
