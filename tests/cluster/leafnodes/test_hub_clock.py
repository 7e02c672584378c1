"""A site that is unsure of its clock uses its hub's."""

import time

from natsfleet.shared.wire.times import parse_rfc3339_ns
from tests.cluster.leafnodes.test_sources_of_sites import listener, site_config
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.kit.wall_clocks import WallClock


async def test_site_with_an_unset_clock_stamps_by_the_time_of_its_hub(fleet):
    (port,) = free_ports(1)
    clock = WallClock(fleet.folder / "shop")
    clock.set_offset(1000 - int(time.time()))
    fleet.start("hub", listener(port))
    fleet.start("shop", site_config(fleet, port), more_environment=clock.environment())
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream_when_ready("S")
        await eventually(lambda: "the time of the hub" in fleet["shop"].log_text())
        await shop.publish("S.event")
        assert abs(parse_rfc3339_ns((await shop.state("S"))["last_ts"]) / 1e9 - time.time()) < 60
