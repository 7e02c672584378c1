"""The configuration digest changes with every block that applies."""

import pytest

from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from tests.kit.config_files import FILE, make_file_reader

LATER = "fleet { monitor_hub: true }"


def load(files, number=0):
    files = {path: text.replace("@", str(number)) for path, text in files.items()}
    drop_ins = [path for path in files if path.startswith("local/")]
    flags = FlagOverrides(config_file=FILE)
    return load_options(flags=flags, environ={}, read_file=make_file_reader(files), drop_ins=lambda _: drop_ins).options


@pytest.mark.parametrize(
    "files",
    [
        {FILE: f"fleet {{ routers: @ }}\n{LATER}"},
        {FILE: "fleet { console { scrape_token: t@ }, console { login: true } }"},
        {FILE: "fleet { routers: 3 }\nFleet { routers: 4 }\nfleet { routers: @ }\nFleet { monitor_hub: true }"},
        {FILE: '{"fleet": {"routers": @}, "fleet": {"monitor_hub": true}}'},
        {FILE: f"include a.conf\n{LATER}", "a.conf": "fleet { routers: @ }"},
        {FILE: "fleet { routers: @ }\ninclude a.conf", "a.conf": LATER},
        {FILE: "include a.conf", "a.conf": "max_payload: @"},
        {FILE: "leafnodes { ping_max: @ }\nleaf { port: 1 }"},
        {FILE: "port: 1", "local/a.conf": f"fleet {{ routers: @ }}\n{LATER}"},
        {FILE: "port: 1", "local/a.conf": "fleet { routers: @ }", "local/b.conf": LATER},
        {FILE: f"fleet {{ routers: @ }}\n{LATER}", "local/a.conf": "fleet { local_reads: true }"},
        {FILE: "leafnodes { port: 1 }\nleaf { ping_max: @ }", "local/a.conf": "leaf { no_advertise: true }"},
    ],
)
def test_digest_changes_with_each_block(files):
    first, second = load(files, 1), load(files, 2)
    assert (first.fleet, first.leafnodes, first.max_payload_bytes) != (
        second.fleet,
        second.leafnodes,
        second.max_payload_bytes,
    )
    assert first.config_digest != second.config_digest


def test_digest_does_not_depend_on_how_fleet_is_split():
    whole = load({FILE: "fleet { routers: 2, monitor_hub: true }"})
    assert load({FILE: f"fleet {{ routers: 2 }}\n{LATER}"}).config_digest == whole.config_digest
