"""A join token lasts for its lifetime by the time of the cluster, whatever the clock of one node says."""

import time

import msgspec
import pytest

from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.edge import RECORDS_PREFIX, RECORDS_STREAM
from natsfleet.shared.wire.times import SECOND_NS, parse_rfc3339_ns
from tests.kit.eventually import eventually, pace
from tests.simulator.edge import TOKEN_LIFETIME_S
from tests.simulator.scenarios import simulated, simulated_hub

TOLERANCE_S = 5


async def read_joined_record(js):
    response = await js.request(f"$JS.API.DIRECT.GET.{RECORDS_STREAM}.{RECORDS_PREFIX}s1")
    record = msgspec.json.decode(response.payload, type=SiteRecord)
    return record if record.joined_s else None


@pytest.mark.parametrize("offset_s", [-2 * TOKEN_LIFETIME_S, 2 * TOKEN_LIFETIME_S])
@simulated
async def test_token_has_the_time_of_the_cluster(offset_s):
    """Each node has the wrong clock once, so it hits the one that issues the token and the leader of the record."""
    async with simulated_hub(count=3) as cluster, cluster.client("n1") as js:
        for node in cluster.fleet.nodes.values():
            node.machine.set_clock_offset(offset_s * SECOND_NS)
            await cluster.hub.enrol(cluster.hub.sites["s1"])
            record = await eventually(lambda: read_joined_record(js), within_s=TOLERANCE_S)
            now_s = pytest.approx(time.time(), abs=TOLERANCE_S)
            assert record.added_s == now_s
            assert record.joined_s == now_s
            assert record.expires_s == record.added_s + TOKEN_LIFETIME_S
            # With an option, the control plane answers in place of the engine.
            info = await js.api(f"STREAM.INFO.{RECORDS_STREAM}", deleted_details=True)
            assert parse_rfc3339_ns(info["ts"]) / SECOND_NS == now_s
            node.machine.set_clock_offset(0)
            await pace(3, why="the nodes compare their clocks, so that only one is wrong at a time")
