"""From the hub's `edge` block to the streams and rights of one site."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest

from natsfleet.jetstream_node.declarations.checks import check_declarations, check_hub_declarations, check_options
from natsfleet.jetstream_node.declarations.hub_template import MISSING_COPY_S, HubTemplate
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.shared.config.declared_json import build_api_config
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.options.declarations import SiteGrant
from natsfleet.shared.config.site_template import (
    build_site_template,
    combine_grants,
    format_template_file,
    list_hub_streams,
    list_merged_streams,
)
from natsfleet.shared.config.units import HOUR
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import load
from tests.kit.servers import REPOSITORY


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
    assert prices.mirror.filter_subject == "p.007"
    assert prices.metadata == {"Note": '"$x" {} #', "natsfleet-edge.copy": ""}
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


def test_fields_of_a_merging_hub_block_go_to_the_copy_or_the_merged_stream():
    edge = load_edge("""fleet { edge { streams { A {
        subjects: ["a.*"], subject_transform { src: "a.*", dest: "a.{{site()}}.{{wildcard(1)}}" }
        description: "{\\"a\\":{\\"b\\":1}} for {{site()}}"
        hub { into: ALL, max_age: "1h", max_bytes: 1KB, retention: workqueue }
    } } } }""")
    [copy], [merged] = map(build_api_config, list_hub_streams(edge, "007")), list_merged_streams(edge)
    assert (copy["max_age"], copy["max_bytes"], copy["discard"], "retention" in copy) == (HOUR, 1024, "new", False)
    expected = {"name": "ALL", "storage": "file", "max_age": HOUR, "retention": "workqueue", "duplicate_window": 0}
    assert build_api_config(merged) == expected


def test_merged_stream_cannot_be_declared_twice():
    with pytest.raises(ValueError, match="declares it too"):
        load_edge(
            'fleet { streams { ALL {} }, edge { streams { A { subjects: ["{{site()}}"], hub { into: ALL } } } } }'
        )


@pytest.mark.parametrize("subject", ["a.{{domian()}}", "a.{{domain}}", "a.{domain()}", "a.{{site()}}"])
def test_misspelt_placeholder_is_refused_outside_the_template_too(subject):
    with pytest.raises(ConfigError, match="misspells the only placeholder"):
        load_edge(f'fleet {{ streams {{ A {{ subjects: ["{subject}"] }} }} }}')


def test_merged_stream_forgets_a_deleted_copy_only_after_a_while():
    options = load(
        'jetstream {}\nfleet { edge { streams { A { subjects: ["{{site()}}"], hub { into: ALL } } } } }'
    ).options
    template = HubTemplate(options.fleet.edge, options)
    copies = [check_hub_declarations(list_hub_streams(options.fleet.edge, site))[0].config for site in ("x", "y")]
    streams = {each.name: SimpleNamespace(config=each, group=group) for group, each in enumerate(copies)}
    streams["A_unrelated"] = SimpleNamespace(config=StreamConfig(name="A_unrelated"), group=2)

    def list_sources(now_s):
        template.take_due(streams, now_s)
        streams["ALL"] = SimpleNamespace(config=template.declare("ALL", streams).config, group=3)
        return [each.name for each in streams["ALL"].config.sources]

    assert list_sources(0) == ["A_x", "A_y"]
    del streams["A_x"]
    assert list_sources(1) == list_sources(MISSING_COPY_S) == ["A_x", "A_y"]
    assert list_sources(1 + MISSING_COPY_S) == ["A_y"]


def test_examples_in_the_shipped_template_are_valid():
    edge = load_edge(re.sub(r"#(?=\w)", "", (REPOSITORY / "deploy/cluster/sites.conf").read_text()))
    names = [each.name for each in (*list_hub_streams(edge, "007"), *list_merged_streams(edge))]
    assert names == ["EVENTS_007", "SALES_007", "KV_settings", "OBJ_firmware", "COMMANDS", "SALES"]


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
        ('streams { A { subjects: ["a.{{stie()}}.>"] } }', "misspells"),
        ('streams { A { subjects: ["a.{{site()}.>"] } }', "misspells"),
        ('streams { A { subjects: ["a.{{site()}}}"] } }', "misspells"),
        ('streams { A { subjects: ["a.site()"] } }', "misspells"),
        ('streams { "A_{site}" {} }', "misspells"),
        ('streams { A { subject_transform { src: "a.*", dest: "{{sit()}}.{{wildcard(1)}}" } } }', "misspells"),
        ('streams { A { metadata { "{{stie()}}": x } } }', "misspells"),
        ('streams { A { hub { description: "{{domain()}}" } } }', "misspells"),
        ('streams { A { mirror { name: "B_{{domain()}}" } } }', "misspells"),
        ('groups { g { subscribe: "a.{site()}" } }', "misspells"),
        ('groups { "{{site()}}" {} }', "none can stand here"),
        ('commands { prefix: "c.{{site()}}" }', "none can stand here"),
        ('commands { hub { description: "{{site()}}" } }', "none can stand here"),
        ('streams { A { subjects: ["a.{{site()}}"], hub { into: "ALL_{{site()}}" } } }', "none can stand here"),
        ('streams { A { subjects: ["a.>"], hub { into: ALL } } }', "needs the token"),
        ('streams { A { subjects: ["a.x{{site()}}"], hub { into: ALL } } }', "needs the token"),
        ('streams { A { subjects: ["a.{{site()}}.x", "b.c.{{site()}}"], hub { into: ALL } } }', "same position"),
        ('streams { A { subjects: ["a.{{site()}}"], hub { into: ALL, discard: old } } }', "cannot set discard"),
        ("streams { A { mirror { name: B }, hub { into: ALL } } }", "a mirror cannot"),
        ("streams { A { max_age: 2d, confirm { max_age: 1d } } }", "repeat its value"),
        ("streams { A { hub { confirm { max_msgs: 1 } } } }", "repeat its value"),
        ("objects { a { mirror { name: b } } }", "same name"),
        ('objects { "a.b" {} }', "only letters"),
        ('commands { subjects: ["a"] }', "cannot set subjects"),
        ('commands { prefix: "a.*" }', "without wildcards"),
        ('commands {}, groups { "a.b" {} }', "one token"),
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
