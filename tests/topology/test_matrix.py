"""Every scenario at every site of every layout, on loopback and in the lab. Without `FAULT_CYCLES`, the lab has a sample."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.faults.lengths import is_long_run
from tests.kit.deployments import deployment
from tests.kit.lab import lab_of_hosts
from tests.kit.servers import ServerKind
from tests.topology.backup_scenarios import incremental_backup
from tests.topology.dead_letter_scenarios import dead_letters
from tests.topology.key_order_scenarios import key_order
from tests.topology.layouts import LAB_LAYOUTS, LAYOUTS, helm_supercluster, leafnodes
from tests.topology.leader_change_scenarios import step_downs
from tests.topology.mqtt_scenarios import mqtt_session, with_mqtt
from tests.topology.rate_limit_scenarios import rate_limited_publisher, with_limited_users
from tests.topology.read_scenarios import api_reads_after_write, direct_get_after_write, direct_get_from_mirror
from tests.topology.scenarios import SCENARIOS, backup, large_object, pull, push_with_flow_control
from tests.topology.sites import run_at

OWN_SCENARIOS = (dead_letters, key_order, api_reads_after_write, incremental_backup, step_downs)
COSTLY_SCENARIOS = (large_object, push_with_flow_control)
"""The gate runs a sample of these."""


def has_mqtt(place, kind):
    """The scenario needs MQTT 5, and its clients connect over loopback."""
    return place is deployment and kind is ServerKind.NATSFLEET


def applies(place, kind, site, scenario):
    """Exclude the cases that nats-server 2.15.1 fails: a restore through an import and a pull through
    `default_js_domain`.
    """
    if scenario in (mqtt_session, rate_limited_publisher):
        return has_mqtt(place, kind)
    if scenario in OWN_SCENARIOS:
        return kind is ServerKind.NATSFLEET
    if scenario in (direct_get_after_write, direct_get_from_mirror):
        return kind is ServerKind.NATSFLEET  # a follower of nats-server may answer with an old value
    return kind is ServerKind.NATSFLEET or (site, scenario) not in (("import", backup), ("default_domain", pull))


LAB_SAMPLE = ((helm_supercluster, "far"), (leafnodes, "clustered"))
SITES = [
    (deployment, kind, layout, site) for layout, (kinds, sites) in LAYOUTS.items() for kind in kinds for site in sites
]
SITES += [
    (lab_of_hosts, ServerKind.NATSFLEET, layout, site)
    for layout, sites in LAB_LAYOUTS.items()
    for site in sites
    if is_long_run() or (layout, site) in LAB_SAMPLE
]
CELLS = [
    pytest.param(
        place,
        kind,
        layout,
        site,
        scenario,
        id=f"{'lab' if place is lab_of_hosts else kind.value}-{layout.__name__}-{site}-{scenario.__name__}",
        marks=[pytest.mark.matrix] if scenario in COSTLY_SCENARIOS else [],
    )
    for place, kind, layout, site in SITES
    for scenario in (*SCENARIOS, *OWN_SCENARIOS, mqtt_session, rate_limited_publisher)
    if applies(place, kind, site, scenario)
]


@pytest.fixture(scope="module")
def deployed(tmp_path_factory):
    """Keep a layout's servers running until a test needs another layout."""
    current = {}
    with ExitStack() as stack:

        def deploy(place, kind, layout):
            if (place, kind, layout) not in current:
                stack.close()
                current.clear()
                fleet = stack.enter_context(place(kind, tmp_path_factory.mktemp(layout.__name__)))
                if has_mqtt(place, kind):
                    fleet.extend_config = lambda config: with_limited_users(with_mqtt(config))
                current[place, kind, layout] = fleet, layout(fleet)
            return current[place, kind, layout]

        yield deploy


@pytest.mark.parametrize(("place", "kind", "layout", "site", "scenario"), CELLS)
def test_scenario_works_at_site(deployed, place, kind, layout, site, scenario):
    fleet, sites = deployed(place, kind, layout)
    try:
        run_at(sites[site], scenario)
    finally:
        print(fleet.logs())
