"""The hub misses no event when copies of one site's store connect in turns, however often they have been started."""

import shutil
from unittest import mock

import pytest

from natsfleet.jetstream_node.storage import worker_client
from natsfleet.shared.engine.operations import StreamSetup
from tests.kit.eventually import eventually, pace
from tests.simulator.edge import read_stream
from tests.simulator.scenarios import simulated, simulated_hub

WAIT_S = 300
MORE_STARTS_THAN_EPOCHS = 66


class Shop:
    """One device, in which the test swaps the store. `stream` has its events at the hub."""

    def __init__(self, cluster, stream="EVENTS_s1"):
        self._stream = stream
        self.site = cluster.hub.sites["s1"]
        self._node = cluster.fleet["n1"]
        self.sold = []

    async def sell(self, count):
        async with self.site.client() as till:
            for _ in range(count):
                self.sold.append(b"%d" % len(self.sold))

                async def is_stored():
                    return "seq" in await till.publish("events.s1.a", self.sold[-1])

                await eventually(is_stored, within_s=WAIT_S, poll_s=0.5)

    async def restart(self, *, save_as="", load=""):
        assert await self.site.stop()
        directory = self.site.directory
        if save_as:
            shutil.copytree(directory, directory.with_name(save_as), dirs_exist_ok=True)
        if load:
            self.site.cut_power()
            shutil.rmtree(directory)
            directory.with_name(load).rename(directory)
        await self.start()

    async def start(self):
        self.site.start()
        await eventually(lambda: self.site.is_ready, within_s=WAIT_S)

    async def sell_offline(self, *, starts):
        for _ in range(starts):
            await self.restart()
            await self.sell(1)

    async def wait_copied(self):
        """Return the hub's events once it has the last one."""

        async def read_to_the_end():
            payloads = [message.payload for message in await read_stream(self._node, self._stream) or ()]
            return payloads if self.sold[-1] in payloads else None

        return await eventually(read_to_the_end, within_s=WAIT_S, poll_s=1)


@pytest.mark.parametrize("starts", [2, MORE_STARTS_THAN_EPOCHS])
@simulated
async def test_hub_misses_no_event_of_two_copies_of_a_store(starts):
    async with simulated_hub() as cluster:
        shop = Shop(cluster)
        await shop.sell(2)
        await shop.wait_copied()
        with shop.site.cut_off():
            await shop.restart(save_as="second")
            await shop.sell_offline(starts=starts)
            await shop.restart(save_as="first", load="second")
        # The events of the first copy are older than these, and have the same sequences.
        await shop.sell(5)
        await shop.wait_copied()
        for away, back in (("second", "first"), ("first", "second")):
            await shop.restart(save_as=away, load=back)
            await shop.sell(1)
            assert set(await shop.wait_copied()) == set(shop.sold)


def keep_memory():
    """A stream that starts in this block draws the same epoch each time, as if it went on from a snapshot of its memory."""
    return mock.patch.object(worker_client, "StreamSetup", lambda **fields: StreamSetup(**fields | {"seed": 1}))


@pytest.mark.parametrize(("clone_sales", "is_rebooted"), [(2, False), (6, False), (2, True)])
@simulated
async def test_hub_misses_no_event_of_a_site_that_is_cloned_with_its_memory(clone_sales, is_rebooted):
    async with simulated_hub(edge="streams { EVENTS { hub { into: ALL } } }") as cluster:
        shop = Shop(cluster, "ALL")
        with keep_memory():
            await shop.restart()
            await shop.sell(2)
            await shop.wait_copied()
            await pace(5, why="the site learns that the hub has them")
            with shop.site.cut_off():
                await shop.restart(save_as="original")
                await shop.sell(clone_sales)
                await shop.restart(save_as="clone", load="original")
            # The clone's events are older than these, and have the same epoch and sequences.
            await shop.sell(4)
            await shop.wait_copied()
            if not is_rebooted:
                await shop.restart(save_as="original", load="clone")
        if is_rebooted:
            await shop.restart(save_as="original", load="clone")
        await shop.sell(1)
        assert sorted(await shop.wait_copied()) == sorted(shop.sold)
        # A crash before the next confirmation is no reason to go back.
        await shop.sell(1)
        await shop.wait_copied()
        shop.site.cut_power()
        await shop.start()
        await shop.sell(1)
        assert sorted(await shop.wait_copied()) == sorted(shop.sold)
