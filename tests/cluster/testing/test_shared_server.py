"""Fresh accounts on a shared server."""

import asyncio
import os
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import nats
import pytest

from natsfleet.testing import ServerError, accounts, run_shared_server
from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually

BATCH_SIZE = 3


@pytest.fixture(scope="module")
def shared():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(accounts, "BATCH_SIZE", BATCH_SIZE)
        with run_shared_server() as server:
            yield server


async def store_first_message(account, **options):
    async with await nats.connect(account.url, allow_reconnect=False, **options) as nc:
        await nc.jetstream().add_stream(name="ORDERS", subjects=["orders"])
        assert (await nc.jetstream().publish("orders", b"")).seq == 1


def test_accounts_stay_fresh_and_used_ones_are_removed(shared):
    async def check():
        with shared.account() as held:
            client = await nats.connect(held.url, allow_reconnect=False)
            await client.jetstream().add_stream(name="HELD")
            for _ in range(2 * BATCH_SIZE):
                with shared.account() as account:
                    await store_first_message(account)
            assert (await client.jetstream().account_info()).streams == 1
            await client.close()
        assert shared._node._system().list_replicas() == []
        assert shared._node._config_path.read_text().count("jetstream: enabled") == BATCH_SIZE + 1

    asyncio.run(check())


def test_jetstream_answers_at_once_in_the_first_account_of_a_batch(shared):
    async def check():
        for _ in range(12):
            shared._unused.clear()
            with shared.account() as account:
                await store_first_message(account)

    asyncio.run(check())


def test_shared_server_can_require_tls(tmp_path):
    authority = CertificateAuthority(tmp_path)
    certificate = authority.issue_server()
    config = f'tls {{ cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}" }}'
    with run_shared_server(config=config) as server, server.account() as account:
        asyncio.run(store_first_message(account, tls=authority.client_context()))


def test_more_accounts_than_a_batch_can_be_lent_at_once(shared):
    with ExitStack() as stack:
        for _ in range(BATCH_SIZE + 1):
            asyncio.run(store_first_message(stack.enter_context(shared.account())))


def test_many_requests_at_once_wait_for_a_busy_supervisor(shared):
    system = shared._node._system()
    # That is more than the kernel queues on the maintenance socket.
    count = 30
    with ThreadPoolExecutor(max_workers=count + 1) as threads:
        os.kill(shared._node.pid, signal.SIGSTOP)
        try:
            requests = [threads.submit(system.find_health_problem) for _ in range(count)]
            wait(requests, timeout=0.5)
            requests.append(threads.submit(system.reload))
            wait(requests, timeout=0.1)
        finally:
            os.kill(shared._node.pid, signal.SIGCONT)
    assert not any(request.result() for request in requests)


def test_stream_that_is_created_after_the_block_is_deleted_with_the_account(monkeypatch):
    monkeypatch.setattr(accounts, "BATCH_SIZE", 2)

    async def list_streams(account):
        async with await nats.connect(account.url, allow_reconnect=False) as nc:
            return await nc.jetstream().streams_info()

    with run_shared_server() as server:
        with server.account() as account:
            pass
        asyncio.run(store_first_message(account))
        with server.account():
            pass
        server._node.reload(f"accounts {{ {accounts._declare(account)} }}")
        assert asyncio.run(list_streams(account)) == []


def test_server_that_is_down_lends_no_account():
    with run_shared_server() as server:
        server._node.kill()
        with pytest.raises(ServerError, match="shared is not running"):
            server.account().__enter__()


def test_lending_does_not_wait_for_the_server(shared):
    for _ in range(BATCH_SIZE + 1):
        shared._node.pause()
        try:
            lending = shared.account()
            lending.__enter__()
        finally:
            shared._node.resume()
        lending.__exit__(None, None, None)


def test_cut_spares_other_names_and_accounts(shared):
    async def check():
        with shared.account() as ours, shared.account() as theirs:
            with pytest.raises(ServerError, match="no client is connected"):
                ours.cut_connections()
            worker = await nats.connect(ours.url, name="worker", allow_reconnect=False)
            others = [await nats.connect(ours.url, name="shop"), await nats.connect(theirs.url, name="worker")]
            with pytest.raises(ServerError, match=r"no client is named 'wroker'.*'shop', 'worker'"):
                ours.cut_connections("wroker")
            assert ours.cut_connections("worker") == 1
            await eventually(lambda: worker.is_closed)
            for client in others:
                await client.flush()
                assert client.stats["reconnects"] == 0
                await client.close()

    asyncio.run(check())


@pytest.mark.long
def test_account_is_usable_within_50_ms_after_thousands(monkeypatch):
    monkeypatch.setattr(accounts, "BATCH_SIZE", 64)

    async def measure_start_s(server):
        started = time.monotonic()
        with server.account() as account:
            async with await nats.connect(account.url) as nc:
                assert (await nc.jetstream().account_info()).streams == 0
                duration_s = time.monotonic() - started
                await nc.jetstream().add_stream(name="ORDERS")
        return duration_s

    with run_shared_server() as server:
        durations_s = [asyncio.run(measure_start_s(server)) for _ in range(2000)]
    first_s = statistics.median(durations_s[:200])
    last_s = statistics.median(durations_s[-200:])
    print(f"median at first {first_s:.4f} s, at last {last_s:.4f} s; longest {max(durations_s):.4f} s")
    assert last_s < 0.05
