"""The hub misses no event when copies of one site's store connect in turns, however often they have been started."""

import shutil

import pytest

from tests.kit.eventually import eventually
from tests.simulator.edge import read_stream
from tests.simulator.scenarios import simulated, simulated_hub

WAIT_S = 300
MORE_STARTS_THAN_EPOCHS = 66


class Shop:
    """One device, in which the test swaps the store."""

    def __init__(self, cluster):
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
        self.site.start()
        await eventually(lambda: self.site.is_ready, within_s=WAIT_S)

    async def sell_offline(self, *, starts):
        for _ in range(starts):
            await self.restart()
            await self.sell(1)

    async def wait_copied(self):
        """Return the hub's events once it has the last one."""

        async def read_to_the_end():
            payloads = [message.payload for message in await read_stream(self._node, "EVENTS_s1") or ()]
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
