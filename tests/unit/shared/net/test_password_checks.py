"""The order and number of bcrypt checks."""

from __future__ import annotations

import threading
from functools import partial

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.shared.net import password_checks
from natsfleet.shared.net.password_checks import PasswordChecks
from natsfleet.shared.net.turns import LATE_S


@pytest.fixture
def checked(monkeypatch):
    """Replace bcrypt with a comparison that records the passwords in the order of their checks."""
    passwords = []

    def compare(*, stored, provided):
        passwords.append(provided)
        return stored == provided

    monkeypatch.setattr(password_checks, "matches_bcrypt", compare)
    return passwords


async def run_at_once(logins):
    checks, results = PasswordChecks(threads=1), []

    async def log_in(stored, provided):
        results.append((provided, await checks.matches(stored=stored, provided=provided)))

    async with trio.open_nursery() as nursery:
        for login in logins:
            nursery.start_soon(log_in, *login)
    return results


async def test_guesses_at_one_password_do_not_delay_another_user(checked):
    results = await run_at_once([*(("first", f"guess {n}") for n in range(100)), ("second", "second")])
    assert checked.index("second") <= 1
    assert [password for password, matches in results if matches] == ["second"]


async def test_simultaneous_logins_share_one_check_of_the_right_password(checked):
    results = await run_at_once([("right", "right")] * 100 + [("right", "wrong")] * 2)
    assert sorted(checked) == ["right", "wrong", "wrong"]
    assert sorted(results) == [("right", True)] * 100 + [("wrong", False)] * 2


async def test_password_is_forgotten_when_no_check_waits(checked):
    checks = PasswordChecks(threads=1)
    for _ in range(2):
        assert await checks.matches(stored="right", provided="right")
    assert checked == ["right", "right"]


async def test_urgent_and_timely_checks_go_before_late_ones(monkeypatch, mock_clock):
    checks, release, order = PasswordChecks(threads=1), threading.Event(), []

    def compare(*, stored, provided):
        order.append(provided)
        return release.wait()

    monkeypatch.setattr(password_checks, "matches_bcrypt", compare)
    async with trio.open_nursery() as nursery:
        for name in ("running", "late", "timely", "urgent"):
            nursery.start_soon(partial(checks.matches, stored=name, provided=name, is_urgent=name == "urgent"))
            await wait_all_tasks_blocked()
            mock_clock.jump(LATE_S / 2 if name == "late" else 0)
        release.set()
    assert order == ["running", "urgent", "timely", "late"]


@pytest.mark.parametrize("cpus", [1, 3])
async def test_threads_follow_the_cpu_quota(monkeypatch, cpus):
    sizes = []
    monkeypatch.setattr(password_checks, "cpu_limit", lambda: cpus)
    monkeypatch.setattr(password_checks, "PasswordChecks", lambda threads: sizes.append(threads))
    password_checks.password_checks()
    assert sizes == [cpus]
