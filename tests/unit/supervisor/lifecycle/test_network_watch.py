"""When a separately started role counts its network as lost."""

import pytest

from natsfleet.supervisor.lifecycle.network_watch import NetworkWatch

LOOPBACK = {"lo": ["127.0.0.1"], "tunl0": []}
CONNECTED = LOOPBACK | {"eth0": ["10.0.0.2"]}


@pytest.mark.parametrize(
    ("first", "later", "is_lost"),
    [
        (CONNECTED, LOOPBACK, True),
        (CONNECTED, LOOPBACK | {"eth0": []}, False),
        (CONNECTED, LOOPBACK | {"eth1": ["10.0.0.3"]}, False),
        (LOOPBACK, LOOPBACK, False),
    ],
)
def test_only_the_removal_of_all_used_interfaces_counts_and_only_after_three_seconds(first, later, is_lost):
    watch = NetworkWatch()
    verdicts = [watch.is_lost(later if second > 10 else first, now_ns=second * 10**9) for second in range(9, 14)]
    assert verdicts == [False, False, False, False, is_lost]
