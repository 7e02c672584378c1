"""SUB, UNSUB, auto-unsubscribe, queue groups and echo."""

from __future__ import annotations

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.raw_client import RawClient, parse_message
from tests.kit.servers import Server


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server()


async def read_sids(client: RawClient, *, count: int) -> list[str]:
    """Return the sorted SIDs of the next `count` messages."""
    return sorted([parse_message(await client.next_item()).sid for _ in range(count)])


async def test_duplicate_sid_keeps_the_first_subscription(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB dup.first 1\r\nSUB dup.second 1\r\nPUB dup.second 0\r\n\r\nPUB dup.first 0\r\n\r\n")
    await c.expect(b"MSG dup.first 1 0\r\n\r\n")
    await c.ping_pong()


async def test_sids_are_per_connection(server: Server, login: Dial) -> None:
    one, two = await login(server), await login(server)
    await one.subscribe("two.connections")
    await two.subscribe("two.connections")
    await one.send(b"PUB two.connections 0\r\n\r\n")
    await one.expect(b"MSG two.connections 1 0\r\n\r\n")
    await two.expect(b"MSG two.connections 1 0\r\n\r\n")


async def test_auto_unsub_delivers_exact_count(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB armed 1\r\nUNSUB 1 2\r\n" + b"PUB armed 0\r\n\r\n" * 4)
    await c.expect(b"MSG armed 1 0\r\n\r\n" * 2)
    await c.ping_pong()


async def test_auto_unsub_counts_earlier_messages(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB counted 1\r\nPUB counted 0\r\n\r\nUNSUB 1 3\r\n" + b"PUB counted 0\r\n\r\n" * 4)
    await c.expect(b"MSG counted 1 0\r\n\r\n" * 3)
    await c.ping_pong()


async def test_sid_is_reusable_after_auto_unsub(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB once 1\r\nUNSUB 1 1\r\nPUB once 0\r\n\r\nSUB again 1\r\nPUB once 0\r\n\r\nPUB again 0\r\n\r\n")
    await c.expect(b"MSG once 1 0\r\n\r\nMSG again 1 0\r\n\r\n")
    await c.ping_pong()


@pytest.mark.parametrize("max_msgs", ["1", "2"])
async def test_reached_unsub_count_removes_immediately(server: Server, login: Dial, max_msgs: str) -> None:
    c = await login(server)
    await c.send(b"SUB reached 1\r\n" + b"PUB reached 0\r\n\r\n" * 2)
    await c.expect(b"MSG reached 1 0\r\n\r\n" * 2)
    await c.send(f"UNSUB 1 {max_msgs}\r\nPUB reached 0\r\n\r\n".encode())
    await c.ping_pong()


async def test_unsub_zero_removes_immediately(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB zero 1\r\nUNSUB 1 0\r\nPUB zero 0\r\n\r\n")
    await c.ping_pong()


@pytest.mark.parametrize("max_msgs", ["x", "-5", "1234567890"])
async def test_invalid_unsub_count_removes_immediately(server: Server, login: Dial, max_msgs: str) -> None:
    c = await login(server)
    await c.send(f"SUB unreadable 1\r\nUNSUB 1 {max_msgs}\r\nPUB unreadable 0\r\n\r\n".encode())
    await c.ping_pong()


async def test_plain_unsub_overrides_auto_unsub(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB cancel 1\r\nUNSUB 1 5\r\nPUB cancel 0\r\n\r\nUNSUB 1\r\nPUB cancel 0\r\n\r\n")
    await c.expect(b"MSG cancel 1 0\r\n\r\n")
    await c.ping_pong()


async def test_second_auto_unsub_replaces_count(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB rearm 1\r\nUNSUB 1 1\r\nUNSUB 1 3\r\n" + b"PUB rearm 0\r\n\r\n" * 5)
    await c.expect(b"MSG rearm 1 0\r\n\r\n" * 3)
    await c.ping_pong()


async def test_unsub_of_unknown_sid_is_ignored(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"UNSUB nobody\r\nUNSUB nobody 3\r\n")
    await c.ping_pong()


async def test_one_delivery_per_queue_group(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB work a a1\r\nSUB work a a2\r\nSUB work a a3\r\nSUB work b b1\r\nSUB work b b2\r\n")
    await c.send(b"SUB work p1\r\nSUB work p2\r\nPUB work 0\r\n\r\n")
    groups = "".join(sid[0] for sid in await read_sids(c, count=4))
    assert groups == "abpp"
    await c.ping_pong()


async def test_queue_group_spans_connections_and_wildcards(server: Server, login: Dial) -> None:
    publisher, receivers = await login(server), [await login(server) for _ in range(3)]
    for receiver, pattern in zip(receivers, ["span.a", "span.*", "span.>"], strict=True):
        await receiver.subscribe(pattern, queue="workers")
        await receiver.subscribe("spanned", sid="end")
    tally = await login(server)
    await tally.subscribe("span.a")
    await publisher.send(b"PUB span.a 0\r\n\r\n" * 90 + b"PUB spanned 0\r\n\r\n")
    await tally.expect(b"MSG span.a 1 0\r\n\r\n" * 90)
    counts = [await receiver.count_until("spanned") for receiver in receivers]
    assert sum(counts) == 90
    assert min(counts) > 0, counts


async def test_unsubscribed_queue_member_gets_nothing(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB leave q 1\r\nSUB leave q 2\r\nUNSUB 1\r\n" + b"PUB leave 0\r\n\r\n" * 20)
    await c.expect(b"MSG leave 2 0\r\n\r\n" * 20)
    await c.ping_pong()


async def test_overlapping_subscriptions_each_receive(server: Server, login: Dial) -> None:
    c = await login(server)
    await c.send(b"SUB over.lap 1\r\nSUB over.* 2\r\nSUB over.> 3\r\nSUB *.lap 4\r\nPUB over.lap 0\r\n\r\n")
    assert await read_sids(c, count=4) == ["1", "2", "3", "4"]
    await c.ping_pong()


async def test_no_echo_suppresses_own_messages(server: Server, login: Dial) -> None:
    no_echo, other = await login(server, echo=False), await login(server)
    await no_echo.subscribe("echo")
    await other.subscribe("echo")
    await no_echo.publish("echo", b"mine")
    await other.expect(b"MSG echo 1 4\r\nmine\r\n")
    await other.send(b"PUB echo 6\r\ntheirs\r\n")
    await no_echo.expect(b"MSG echo 1 6\r\ntheirs\r\n")


async def test_no_echo_queue_member_is_skipped(server: Server, login: Dial) -> None:
    no_echo, other = await login(server, echo=False), await login(server)
    await no_echo.subscribe("echo.queue", queue="q")
    await other.subscribe("echo.queue", queue="q")
    await no_echo.send(b"PUB echo.queue 0\r\n\r\n" * 20)
    await other.expect(b"MSG echo.queue 1 0\r\n\r\n" * 20)
    await no_echo.ping_pong()


async def test_publisher_order_is_preserved(server: Server, login: Dial) -> None:
    publisher, receiver = await login(server), await login(server)
    await receiver.subscribe("order")
    numbers = [str(number).encode() for number in range(2000)]
    await publisher.send(b"".join(b"PUB order %d\r\n%b\r\n" % (len(text), text) for text in numbers))
    await receiver.expect(b"".join(b"MSG order 1 %d\r\n%b\r\n" % (len(text), text) for text in numbers))


async def test_disconnect_removes_subscriptions(server: Server, login: Dial) -> None:
    remaining, leaving = await login(server), await login(server)
    await remaining.subscribe("ends", queue="q")
    await leaving.subscribe("ends", queue="q")
    await leaving.send(b"-ERR 'bye'\r\n")
    await leaving.expect_closed()
    await remaining.send(b"PUB ends 0\r\n\r\n" * 20)
    await remaining.expect(b"MSG ends 1 0\r\n\r\n" * 20)
