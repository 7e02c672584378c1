"""Runs a sample of seeds and all kept scripts, and checks that the simulator repeats a run and notices a loss."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit.servers import REPOSITORY
from tests.simulator.actions import ACTIONS, check_steps
from tests.simulator.plans import draw_script
from tests.simulator.scripts import CHECK, parse_script

HEAD = "seed 1 nodes 3\nstreams ORDERS\n"
SCRIPTS = sorted(Path(__file__).with_name("scripts").glob("*.txt"))


def simulate(*arguments, code=0):
    command = [sys.executable, "-m", "tests.simulator", *map(str, arguments)]
    result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


def test_kept_scripts_pass():
    assert simulate(*SCRIPTS).endswith(f"\n{len(SCRIPTS)} passed, 0 failed\n")


def test_seeds_pass_and_repeat_their_logs_in_another_process():
    first = simulate("--count", 4, "--log")
    assert first.endswith("\n4 passed, 0 failed\n")
    assert simulate("--count", 4, "--log", "--jobs", 2) == first


def test_j17_nodes_recover_and_agree_on_the_meta_state():
    assert simulate("--seed", 5, "--count", 20).endswith("\n20 passed, 0 failed\n")


@pytest.mark.parametrize(("options", "count"), [((), 3), (("--sites", "--routers", 2), 1)])
def test_seeds_with_tiers_pass_and_read_their_messages_from_objects(options, count):
    output = simulate("--tiers", "--count", count, *options)
    assert len(re.findall(r": passed .* objects: [1-9]\d* put, [1-9]\d* fetched", output)) == count


def test_script_with_tiers_repeats_its_log(tmp_path):
    steps = "0 garble-tier 70 1\n0 replay ORDERS n1\n0 erase-newest ORDERS n2\n0.1 switch-tier ORDERS n3\n"
    (tmp_path / "script").write_text(f"{HEAD}settings one-route encryption tiers\n{steps}")
    first = simulate(tmp_path / "script", "--log")
    assert simulate(tmp_path / "script", "--log") == first


def test_loss_of_the_only_copy_is_reported_and_its_script_is_shortened(tmp_path):
    (tmp_path / "script").write_text("seed 1 nodes 3\nstreams ORDERS SINGLE\n0 step-down ORDERS n1\n0.1 wipe n3 0.1\n")
    output = simulate(tmp_path / "script", "--shrink", code=1)
    assert re.search(r"^SINGLE: \d+ acknowledged message\(s\) missing", output, re.MULTILINE)
    assert f"tests.simulator {tmp_path}/script --log" not in output, "that file has the long script"
    assert "The script:\nseed 1 nodes 3\nstreams ORDERS SINGLE\n0.100 wipe n3 0.1\nSave" in output


def test_script_with_sites_repeats_its_log(tmp_path):
    steps = "0 slow-link s1 4000 1\n0 record s1 20\n0 outage s2 1 1\n0.5 put n1 0\n1 replace-device s1\n"
    (tmp_path / "script").write_text(f"seed 1 nodes 3\nsites 2\nsettings one-route\n{steps}")
    first = simulate(tmp_path / "script", "--log")
    assert first.endswith("\n1 passed, 0 failed\n")
    assert simulate(tmp_path / "script", "--log") == first


def test_number_of_routers_changes_no_other_part_of_a_script():
    for seed in range(100):
        one, two = (str(draw_script(seed, routers=routers)) for routers in (1, 2))
        assert str(draw_script(seed)) in (one, two)
        assert "two-routers" in two
        assert re.sub(r"\nsettings two-routers| two-routers|-second", "", two) == one


def test_drawn_scripts_use_every_action_and_survive_printing():
    scripts = [draw_script(seed, has_sites=seed % 5 == 0, has_tiers=seed % 3 == 0) for seed in range(1000)]
    assert {step.action for script in scripts for step in script.steps} == {*ACTIONS, CHECK}
    for script in scripts:
        check_steps(script)
        assert parse_script(str(script)) == script


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "a script begins with 'seed NUMBER nodes 3'"),
        ("seed 1 nodes 3\n0 kill n1 1", "the second line of a script is 'streams'"),
        ("seed 1 nodes 3\nstreams MIRROR", "need the stream LEDGER"),
        (f"{HEAD}settings mqtt", "the setting mqtt needs the stream LEDGER"),
        (f"{HEAD}0 put n1 0", "needs a script with sites"),
        ("seed 1 nodes 3\nsites 1\n0 outage s2 1 1", "SITE is one of s1"),
        ("seed 1 nodes 3\nsites 1\nsettings memory", "cannot have the setting memory"),
        (f"{HEAD}0 fail-tier 100 1", "needs the setting tiers"),
        (f"{HEAD}settings tier-delays", "the setting tier-delays needs the setting tiers"),
        (f"{HEAD}settings tiers memory", "a memory stream cannot have a tier"),
        (f"{HEAD}settings fast", "'fast' is none of the settings"),
        (f"{HEAD}kill n1 1", "a step begins with a delay"),
        (f"{HEAD}0 melt n1", "unknown action"),
        (f"{HEAD}0 kill n4 1", "NODE is one of n1, n2, n3, @meta, @ORDERS"),
        (f"{HEAD}0 kill n1 -1", "SECONDS cannot be '-1'"),
        (f"{HEAD}0 step-clock n1 99999999999 1", "OFFSET_S cannot be"),
        (f"{HEAD}0 purge ORDERS", "does not fit 'purge STREAM VIA'"),
        (f"{HEAD}0 scale ORDERS n1 1", "STREAM is LEDGER, which the line 'streams' lacks"),
    ],
)
def test_malformed_script_is_rejected(text, error):
    with pytest.raises(ValueError, match=error):
        check_steps(parse_script(text))
