"""No server and no file outlives its block or its test process."""

import asyncio
import os
import signal
import subprocess
import sys
import tempfile

import pytest

from natsfleet.shared.linux.process_table import find_output_path, list_pids, list_session
from natsfleet.testing import run_server
from tests.kit.eventually import eventually, eventually_blocking
from tests.kit.servers import server_environment

KILLED_TEST = """
import os, sys
from concurrent.futures import ThreadPoolExecutor

sys.modules["pytest"] = sys.modules["nats"] = None
from natsfleet.testing import run_server

running = run_server(jetstream=False)
with ThreadPoolExecutor() as thread:
    node = thread.submit(running.__enter__).result()
node.pause()
if os.fork() == 0:
    os.setsid()
    print(node._process.pid, flush=True)
sys.stdin.read()
os._exit(0)
"""
"""The thread that started the server ends, the server cannot handle a signal, and a forked child outlives the test."""
FORKING_TEST = """
import os, sys
from natsfleet.testing import run_server

with run_server(jetstream=False) as node:
    if os.fork() == 0:
        sys.exit()
    os.wait()
    node.stop()
"""


def list_servers(folder):
    return [pid for pid in list_pids() if find_output_path(pid).startswith(str(folder))]


def test_killed_test_process_leaves_nothing(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-c", KILLED_TEST],
        env=server_environment() | {"TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as test:
        server = int(test.stdout.readline())
        assert len(list_session(server)) > 1
        assert list(tmp_path.iterdir())
        os.killpg(test.pid, signal.SIGKILL)
        eventually_blocking(lambda: not list_session(server) and not list(tmp_path.iterdir()), within_s=20)


def test_start_that_asyncio_cancels_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    async def use_server():
        async with run_server(jetstream=False):
            await asyncio.Event().wait()

    async def cancel_start():
        task = asyncio.create_task(use_server())
        await eventually(lambda: list_servers(tmp_path))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not list_servers(tmp_path)
        assert not list(tmp_path.iterdir())

    asyncio.run(cancel_start())


def test_end_that_asyncio_cancels_leaves_nothing():
    async def time_out_at_the_end():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as timeout, run_server(jetstream=False) as node:
                timeout.reschedule(0)
        assert not node.is_running
        assert not node.store_dir.parent.exists()

    asyncio.run(time_out_at_the_end())


def test_forked_child_that_leaves_the_block_spares_the_server():
    subprocess.run([sys.executable, "-c", FORKING_TEST], env=server_environment(), timeout=60, check=True)


async def test_error_under_trio_gets_the_log_and_ends_the_server():
    with pytest.raises(ZeroDivisionError) as raised:
        async with run_server(jetstream=False) as node:
            pid = node.pid
            raise ZeroDivisionError
    assert "Server is ready" in raised.value.__notes__[0]
    assert not list_session(pid)
    assert not node.store_dir.parent.exists()
    with pytest.raises(AssertionError, match="n1 has been removed"):
        node.restart()
    with pytest.raises(AssertionError, match="n1 has been removed"):
        node.logs()
