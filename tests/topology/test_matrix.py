"""Every scenario at every site of every layout."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.kit.deployments import deployment
from tests.kit.servers import ServerKind
from tests.topology.dead_letter_scenarios import dead_letters
from tests.topology.layouts import LAYOUTS
from tests.topology.read_scenarios import api_reads_after_write, direct_get_after_write, direct_get_from_mirror
from tests.topology.scenarios import SCENARIOS, backup, pull
from tests.topology.sites import run_at


def applies(kind, site, scenario):
    """Exclude the cases that nats-server 2.15.1 fails: a restore through an import and a pull through
    `default_js_domain`.
    """
    if scenario in (dead_letters, api_reads_after_write):
        return kind is ServerKind.NATSFLEET
    if scenario in (direct_get_after_write, direct_get_from_mirror):
        return kind is ServerKind.NATSFLEET  # nats-server does not mark stale answers
    return kind is ServerKind.NATSFLEET or (site, scenario) not in (("import", backup), ("default_domain", pull))


CELLS = [
    pytest.param(
        kind,
        layout,
        site,
        scenario,
        id=f"{kind.value}-{layout.__name__}-{site}-{scenario.__name__}",
    )
    for layout, (kinds, sites) in LAYOUTS.items()
    for kind in kinds
    for site in sites
    for scenario in (*SCENARIOS, dead_letters, api_reads_after_write)
    if applies(kind, site, scenario)
]


@pytest.fixture(scope="module")
def deployed(tmp_path_factory):
    """Keep a layout's servers running until a test needs another layout."""
    current = {}
    with ExitStack() as stack:

        def deploy(kind, layout):
            if (kind, layout) not in current:
                stack.close()
                current.clear()
                fleet = stack.enter_context(deployment(kind, tmp_path_factory.mktemp(layout.__name__)))
                current[kind, layout] = fleet, layout(fleet)
            return current[kind, layout]

        yield deploy


@pytest.mark.parametrize(("kind", "layout", "site", "scenario"), CELLS)
def test_scenario_works_at_site(deployed, kind, layout, site, scenario):
    fleet, sites = deployed(kind, layout)
    try:
        run_at(sites[site], scenario)
    finally:
        print(fleet.logs())
