"""How a command on trio ends, and the order of its concurrent work."""

import signal
import threading
from functools import partial

import pytest
import trio

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools import command, tasks


@pytest.fixture
def run(monkeypatch):
    """Return a function that runs a command and returns its exit code."""
    monkeypatch.setattr(command, "_TERMINATING", threading.Event())
    handler = signal.getsignal(signal.SIGINT)
    yield lambda main: command.run_command("tool", lambda: tasks.run_async(main), handles_sigterm=True)
    signal.signal(signal.SIGINT, handler)
    command.STOPPING.clear()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_signal_in_another_task_lets_the_command_undo_its_work(run, number, code):
    undone = []

    async def main():
        asked, answered = trio.Event(), trio.Event()

        async def serve_connection():
            signal.raise_signal(number)
            await asked.wait()
            answered.set()

        async with tasks.open_tasks() as nursery:
            nursery.start_soon(serve_connection)
            try:
                await tasks.map_at_once(trio.Event.wait, [trio.Event(), trio.Event()])
            except KeyboardInterrupt:
                asked.set()
                await answered.wait()
                undone.append(command.STOPPING.is_set())
                raise

    assert (run(main), undone) == (code, [True])


def test_second_ctrl_c_interrupts_code_that_does_not_wait(run):
    survived = []

    async def main():
        for number in (1, 2):
            signal.raise_signal(signal.SIGINT)
            survived.append(number)

    assert (run(main), survived) == (130, [1])


def test_error_of_a_task_is_reported_as_the_commands_own(run, capsys):
    async def step(name):
        if name == "bad":
            raise CommandError("it failed")
        await trio.Event().wait()

    assert run(partial(tasks.map_at_once, step, ["slow", "bad"])) == 1
    assert capsys.readouterr().err == "tool: it failed\n"


async def test_jobs_begin_in_order_and_keep_their_errors_until_asked():
    begun = []

    async def work(number):
        begun.append(number)
        return 1 / number

    async with tasks.open_tasks() as nursery:
        jobs = [tasks.Job(partial(work, number)) for number in range(50)]
        for job in jobs:
            await nursery.start(job.run)
        assert await jobs[2].result() == 0.5
    assert begun == list(range(50))
    with pytest.raises(ZeroDivisionError):
        await jobs[0].result()
