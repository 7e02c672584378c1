"""The state that only format 5 stores: the messages that a consumer ordered by key has passed over."""

from tests.durability.format_2_state import CENTURY_NS
from tests.kit.key_order import acknowledge, create_ordered, take_available


async def write_order(js, place, replicas):
    stream = f"KEYS_{place}"
    await create_ordered(js, "xxyx", stream=stream, num_replicas=replicas)
    taken = await take_available(js, stream)
    await js.ack(taken[1], b'-NAK {"delay": %d}' % CENTURY_NS)
    await js.ack(taken[3])


async def check_order(js, place):
    stream = f"KEYS_{place}"
    assert list(await take_available(js, stream)) == []
    for seq, following in ((1, [2]), (2, [4]), (4, [])):
        await acknowledge(js, seq, stream)
        assert list(await take_available(js, stream)) == following
