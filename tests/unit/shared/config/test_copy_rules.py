"""The subjects that the hub takes from a site, and those that it lets the site mirror."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.copy_rules import keep_earlier_subjects
from natsfleet.shared.config.declared_json import build_api_config
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.mirror_rules import list_mirror_rights
from natsfleet.shared.config.site_template import list_hub_streams
from natsfleet.shared.wire.jetstream_values import SITE_BYTES_KEY, SITE_SUBJECTS_KEY
from tests.kit.config_files import load


def load_edge(block):
    return load(f"jetstream {{ domain: hub }}\nfleet {{ edge {{ {block} }} }}").options.fleet.edge


def read_metadata(block):
    return build_api_config(list_hub_streams(load_edge(block), "shop")[0])["metadata"]


@pytest.mark.parametrize(
    ("fields", "others", "subjects"),
    [
        ('subjects: ["e.{{site()}}.>", "f.{{domain()}}"]', "", "e.{site}.> f.{site}"),
        ("", "", "A"),
        ('subjects: ["e.>"], subject_transform { src: "e.>", dest: "e.{{site()}}.>" }', "", "e.{site}.>"),
        ('subjects: ["e.{{site()}}.>"], subject_transform { src: "e.*.>", dest: "f.$1.>" }', "", "f.{site}.>"),
        ('subjects: ["e.{{site()}}.*"], subject_transform { dest: "f.>" }', "", "f.e.{site}.*"),
        ('subjects: ["e.*", g], subject_transform { src: "e.*", dest: "f.{{partition(3,1)}}.$1" }', "", "f.*.* g"),
        ('subjects: ["e.*"], subject_transform { src: "e.*", dest: "f.{{split(1,-)}}.g" }', "", "f.>"),
        ("sources: [{ name: B }]", 'B { subjects: ["b.{{site()}}"] }', "b.{site}"),
        ("sources: [{ name: LOCAL }]", "", ">"),
        ("subjects: [dead]", 'B { subjects: ["b.>"] }, C { mirror { name: C } }', "dead b.>"),
        ('subjects: [e], subject_transform { src: e, dest: "b.{{site()}}" }', 'B { subjects: ["b.x"] }', "b.{site}"),
    ],
)
def test_copy_takes_what_the_stream_of_the_template_can_hold(fields, others, subjects):
    block = f"streams {{ A {{ {fields}\nhub {{}} }}\n{others} }}"
    assert read_metadata(block) == {SITE_SUBJECTS_KEY: subjects, SITE_BYTES_KEY: str(10 << 30)}


def test_operator_sets_the_limit_and_the_subjects():
    block = f'max_copy_bytes: 2KB, streams {{ A {{ hub {{ metadata {{ "{SITE_SUBJECTS_KEY}": ">", a: b }} }} }} }}'
    assert read_metadata(block) == {SITE_SUBJECTS_KEY: ">", SITE_BYTES_KEY: "2048", "a": "b"}
    with pytest.raises(ConfigError, match="-1 for no limit"):
        load_edge("max_copy_bytes: 0")


def test_copy_keeps_a_renamed_subject_but_not_a_narrowed_one():
    existing, wanted = {SITE_SUBJECTS_KEY: "old.{site}.> events.>"}, {SITE_SUBJECTS_KEY: "new.> events.{site}.>"}
    assert keep_earlier_subjects(existing, wanted) == {SITE_SUBJECTS_KEY: "new.> events.{site}.> old.{site}.>"}


def test_filters_of_mirrors_add_up_and_a_grant_has_none():
    edge = load_edge("""
        streams {
          A { mirror { name: M, filter_subject: "a.{{site()}}.>" } }
          B { mirror { name: M, subject_transforms: [{ src: "b.*", dest: "x.$1" }, { src: c }] } }
        }
        groups { auditors { mirror: M } }
    """)
    right = list_mirror_rights(edge, "shop", "")["M"]
    assert right.allows(["a.shop.>", "b.1", "c"])
    assert not any(right.allows(["c", each]) for each in (">", "a.*.>", "a.north.>", "b.>", "", "a.shop.x a.north.x"))
    assert list_mirror_rights(edge, "shop", "auditors")["M"].allows([">"])
