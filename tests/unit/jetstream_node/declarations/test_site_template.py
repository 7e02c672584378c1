"""From the hub's `edge` block to the streams and rights of one site."""

from __future__ import annotations

import pytest

from services.jetstream_node.declarations.checks import check_declarations, check_options
from services.shared.config.declared_json import build_api_config
from services.shared.config.errors import ConfigError
from services.shared.config.options.declarations import SiteGrant
from services.shared.config.site_template import (
    build_site_template,
    combine_grants,
    format_template_file,
    list_hub_streams,
)
from services.shared.config.units import HOUR
from services.shared.config.validation import validate_options
from tests.kit.config_files import load


def load_edge(text):
    options = load(f"jetstream {{ domain: hub }}\n{text}").options
    check_options(options)
    return options.fleet.edge


def test_site_reads_the_template_as_the_hub_has_declared_it():
    edge = load_edge("""fleet { edge {
        streams {
          Events { subjects: ["e.{{site()}}.>"], max_age: "1.5h", duplicate_window: "1500ms", max_bytes: 2KB, hub {} }
          PRICES { mirror { name: ALL_PRICES, filter_subject: "p.{{site()}}" }, metadata { Note: "\\"$x\\" {} #" } }
        }
        buckets { settings { history: 3, mirror { name: central } } }
    } }""")
    text = format_template_file(build_site_template(edge, "007") | {"client_token": "from the hub"})
    site = load('jetstream { domain: "007" }\ninclude "template.conf"', files={"template.conf": text}).options
    events, prices, settings = (each.config for each in check_declarations(site.fleet.declarations, site))
    assert (events.name, events.subjects, events.max_age) == ("Events", ["e.007.>"], 3 * HOUR // 2)
    assert (events.duplicate_window, events.max_bytes) == (1_500_000_000, 2048)
    assert (prices.mirror.filter_subject, prices.metadata) == ("p.007", {"Note": '"$x" {} #'})
    assert (settings.name, settings.mirror.name, settings.max_msgs_per_subject) == ("KV_settings", "KV_central", 3)
    assert (settings.mirror.external.api, settings.mirror.external.deliver) == ("$JS.EDGE.API", "$EDGE.007.down")
    assert site.fleet.client_token == "", "a hub sets nothing but declarations"
    [copy] = map(build_api_config, list_hub_streams(edge, "007"))
    assert copy["name"] == "Events_007"
    assert copy["sources"] == [{"name": "Events", "external": {"api": "$JS.007.API", "deliver": "$EDGE.007.up"}}]


def test_site_is_told_the_copy_of_each_stream():
    edge = load_edge("""fleet { edge { streams {
        A { metadata { note: "x" }, hub {} }, B { unsent: drop, hub {} }, C {}
    } } }""")
    assert {name: fields["metadata"] for name, fields in build_site_template(edge, "007")["streams"].items()} == {
        "A": {"note": "x", "natsfleet-edge.copy": "A_007", "natsfleet-edge.unsent": "keep"},
        "B": {"natsfleet-edge.copy": "B_007", "natsfleet-edge.unsent": "drop"},
        "C": {"natsfleet-edge.copy": ""},
    }
    with pytest.raises(Exception, match="unsent must be keep or drop"):
        load_edge("fleet { edge { streams { A { unsent: never, hub {} } } } }")


def test_grants_of_the_template_the_group_and_the_site_add_up():
    edge = load_edge("""
        fleet { edge { publish: "a.{{site()}}", buckets { s { mirror { name: s } } }, groups { Tills { subscribe: b } } } }
        fleet { edge { sites { Shop { publish: [c], mirror: M }, shop { publish: [d] } } } }
    """)
    assert combine_grants(edge, "Shop", "Tills") == SiteGrant(
        publish=("a.Shop", "c"), subscribe=("b",), mirror=("KV_s", "M")
    )
    assert combine_grants(edge, "other", "removed") == SiteGrant(publish=("a.other",), mirror=("KV_s",))


def test_later_block_withdraws_a_stream_or_the_whole_template():
    first = "fleet { edge { streams { A {}, B { hub {} } } } }\n"
    assert [
        (each.site.name, each.hub)
        for each in load_edge(first + "fleet { edge { streams { A: false, B { hub: false } } } }").template
    ] == [("B", None)]
    assert load_edge(first + "fleet { edge: false }") is None


@pytest.mark.parametrize(
    ("block", "cause"),
    [
        ('publish: "a..b"', "not a valid subject"),
        ('subscribe: "a queue"', "not a valid subject"),
        ('publish: "a.{{name()}}"', "the only placeholder"),
        ('streams { A { subjects: ["a.{{site}}.>"] } }', "misspells"),
        ('streams { A { mirror { name: B, filter_subject: "a.{{ Site() }}" } } }', "misspells"),
        ('streams { A { hub { description: "{{SITE}}" } } }', "misspells"),
        ('mirror: "*"', "not the name of a stream"),
        ('sites { "a.b" {} }', "letters, digits"),
        ("groups { g { streams {} } }", "unknown field"),
        ("streams { A { account: APP } }", "has no account"),
        ("streams { A { mirror { name: B, domain: hub } } }", "no domain"),
        ("streams { A { hub { sources: [] } } }", "cannot set sources"),
        ("buckets { a { hub {} } }", "only if it is a mirror"),
        ("streams { A { max_ages: 1 } }", "unknown field"),
        ("streams { A { hub { max_ages: 1 } } }", "unknown field"),
        ("streams { A { num_replicas: 3 } }", "replicas"),
        ('streams { A { subjects: ["a.>"] }, B { subjects: ["a.{{site()}}"] } }', "overlaps"),
        (f'streams {{ A {{ description: "{"x" * 40_000}" }} }}', "32 KiB"),
    ],
    ids=lambda text: text[:40],
)
def test_mistake_is_refused_with_its_line_even_in_a_merged_block(block, cause):
    with pytest.raises((ConfigError, ValueError), match=rf"(?s)node\.conf:2.*{cause}"):
        load_edge(f"fleet {{ edge {{ {block} }} }}\nfleet {{ auto_finalize: true }}")


@pytest.mark.parametrize("account", ["AP", "SYS"])
def test_sites_need_an_account_that_exists_and_is_not_the_system_account(account):
    text = f"accounts {{ APP {{}}, SYS {{}} }}\nsystem_account: SYS\nfleet {{ edge {{ account: {account} }} }}"
    with pytest.raises(ConfigError, match=f'account "{account}" of the edge block'):
        validate_options(load(text).options)
