"""From the text of a declaration to a stream configuration, and from there to the change of an existing stream."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from natsfleet.jetstream_node.declarations.changes import DeclarationError, find_obstacle, plan_update
from natsfleet.jetstream_node.declarations.checks import check_declarations, digest_declarations
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.extension import Stance
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.staging import add_marker
from natsfleet.jetstream_node.streams.validation import normalize_config
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.config.units import HOUR, MINUTE
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import load
from tests.kit.jwts import Issuer
from tests.kit.tenants import memory_resolver

NODE = "jetstream { domain: shop }"
CLUSTER = NODE + ", server_name: n1, cluster { name: C, port: 6222 }"
TWO_ACCOUNTS = NODE + ", accounts { A { jetstream: enabled }, B { jetstream: enabled }, PLAIN {} }"


def declare(text, *, node=NODE, **environ):
    """The `fleet` block starts on line 2, and `text` on line 3."""
    options = load(f"{node}\nfleet {{\n{text}\n}}", environ=environ).options
    validate_options(options)
    return check_declarations(options.fleet.declarations, options)


def test_fields_take_the_units_and_variables_of_the_configuration():
    [stream] = declare(
        """streams { key {
            name: $NAME, subjects: ["events.{{domain()}}.>"], Max_Age: 7d, duplicate_window: "1h30m", max_bytes: $SIZE
            max_msg_size: "2K", consumer_limits { inactive_threshold: "1d12h" }, metadata { Owner: a, owner: b, ttl: c }
            sources: [{ name: O, domain: hub, opt_start_time: 2026-01-31T12:00:00Z }]
        } }""",
        NAME="EVENTS",
        SIZE="1GB",
    )
    config = stream.config
    assert (stream.name.account, config.name, config.subjects) == ("$G", "EVENTS", ["events.shop.>"])
    assert (config.max_age, config.duplicate_window) == (168 * HOUR, 90 * MINUTE)
    assert (config.max_bytes, config.max_msg_size) == (1 << 30, 2048)
    assert config.consumer_limits.inactive_threshold == 36 * HOUR
    assert config.metadata == {"Owner": "a", "owner": "b", "ttl": "c"}
    assert (config.sources[0].external.api, config.sources[0].opt_start_time) == ("$JS.hub.API", "2026-01-31T12:00:00Z")


def test_texts_are_read_as_in_the_forms():
    one, two, exact = declare(
        """streams {
            ONE { subjects: "orders.>", retention: WorkQueue, storage: Memory, discard: New, max_age: "6M" }
            TWO { subjects: "a.new,a.paid", max_age: 1y, max_bytes: "1.5 GB" }
            EXACT { subjects: ["b,c"] }
        }"""
    )
    assert (one.config.subjects, one.config.retention, one.config.max_age) == (["orders.>"], "workqueue", 4320 * HOUR)
    assert (one.config.storage, one.config.discard) == ("memory", "new")
    assert (two.config.subjects, two.config.max_age, two.config.max_bytes) == (
        ["a.new", "a.paid"],
        8760 * HOUR,
        3 << 29,
    )
    assert exact.config.subjects == ["b,c"]


def test_bucket_names_only_its_own_fields_and_has_buckets_as_origins():
    plain, mirror, merged = declare(
        """buckets {
            a { history: 5, ttl: "1h", max_value_size: 1KB }
            b { mirror { name: b, domain: hub } }
            c { sources: [{ name: KV_a }, { name: c, domain: hub }] }
        }"""
    )
    assert plain.fields == {"max_msgs_per_subject", "max_age", "max_msg_size"}
    assert (plain.config.name, plain.config.subjects, plain.config.max_msgs_per_subject) == ("KV_a", ["$KV.a.>"], 5)
    assert (mirror.config.subjects, mirror.config.mirror.name, mirror.config.mirror_direct) == ([], "KV_b", True)
    transforms = [[(each.src, each.dest) for each in source.subject_transforms] for source in merged.config.sources]
    assert transforms == [[("$KV.a.>", "$KV.c.>")], []]


def test_later_block_changes_adds_and_withdraws_declarations():
    first = "streams { S { max_msgs: 1, max_age: 1d }, GONE {} } }\nfleet {"
    streams = declare(first + "streams { S { max_msgs: 2 }, s {}, GONE: false }")
    assert {each.config.name: (each.config.max_msgs, each.config.max_age) for each in streams} == {
        "S": (2, 24 * HOUR),
        "s": (0, 0),
    }


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("streams: [S]", 3, "Expected streams to be a map of names"),
        ("streams { S: 1 }", 3, 'Expected the declaration of "S" to be a map'),
        ("streams { S {\nmax_agee: 1\n} }", 4, 'stream "S": unknown field "max_agee"'),
        ("streams { S {\nhistory: 1\n} }", 4, 'unknown field "history"'),
        ("streams { S {\nplacement { tag: a }\n} }", 4, 'unknown field "tag"'),
        ("streams { S {\nmax_age: 30m\n} }", 4, "max_age must be a duration in quotes"),
        ("streams { S {\nmax_age: 1x\n} }", 4, "unknown unit 'x'"),
        ("streams { S {\nmax_bytes: lots\n} }", 4, "max_bytes"),
        ("streams { S {\nmax_msg_size: 4GB\n} }", 4, "max_msg_size of type int32"),
        ("streams { S {\nmax_msgs: 1.5\n} }", 4, "max_msgs of type int64"),
        ("streams { S {\nsubjects: 1\n} }", 4, "subjects of type []string"),
        ("streams { S {\nretention: forever\n} }", 4, "retention: "),
        ('streams { S { max_bytes: "1,5GB" } }', 3, "max_bytes: '1,5GB' is not a size"),
        ("streams { S { metadata { x: 1 } } }", 3, 'the metadata key "x" must have a text in quotes'),
        ("streams { S {\nmirror: O\n} }", 4, "mirror"),
        (
            "streams { S {\nmirror { name: O, domain: a, external { api: b } }\n} }",
            4,
            "cannot be combined with external",
        ),
        ('streams { S { mirror { name: O, domain: "*" } } }', 3, "must be a valid subject without wildcards"),
        ('streams { "a.b" {} }', 3, "stream name is required and can not contain"),
        ("streams { S { num_replicas: 3 } }", 3, "replicas > 1 not supported in non-clustered mode"),
        ("streams { S { sealed: true } }", 3, "can not be sealed"),
        ("streams { S { subjects: [a], mirror { name: O } } }", 3, "stream mirrors can not contain subjects"),
        ('streams { S { metadata { "natsfleet.reeds": a } } }', 3, 'unknown key "natsfleet.reeds"'),
        ('streams { S { metadata { "natsfleet.migrating": a } } }', 3, "only for restores and migrations"),
        ("streams { S { persist_mode: async } }, stream_sync_intervals: false", 3, "are forbidden by"),
        ("streams { S { account: APP } }", 3, 'there is no account "APP" with JetStream'),
        ('streams { S { account: "$SYS" } }', 3, "the system account cannot have streams"),
        ("streams { KV_a {} }\nbuckets { a {} }", 4, 'bucket "a": it is already declared at node.conf:3'),
        ('streams { A { subjects: ["a.*"] }\nB { subjects: [a.b] } }', 4, 'overlaps with "a.*" of the declaration at'),
        ('buckets { "a.b" {} }', 3, "a bucket's name may have only"),
        ("buckets { a { history: 65 } }", 3, "history must be 1 to 64"),
        ("buckets { a { subjects: [a] } }", 3, "a bucket has no subjects"),
        ("buckets { a { ttl: 1d\nmax_age: 2d } }", 4, "already set at node.conf:3"),
    ],
)
def test_invalid_declaration_is_rejected_with_its_line(text, line, message):
    with pytest.raises((ConfigError, ValueError)) as error:
        declare(text)
    assert str(error.value).startswith(f"node.conf:{line}:") and message in str(error.value)


@pytest.mark.parametrize(
    ("node", "fields", "message"),
    [
        ("", "", "need JetStream"),
        ("jetstream {}", 'subjects: ["{{domain()}}"]', "needs `jetstream { domain }`"),
        (TWO_ACCOUNTS, "", "`account` is required, because 2 accounts have JetStream"),
        (TWO_ACCOUNTS, "account: PLAIN", 'there is no account "PLAIN" with JetStream'),
    ],
)
def test_declaration_must_fit_the_node(node, fields, message):
    with pytest.raises((ConfigError, ValueError)) as error:
        declare(f"streams {{ S {{ {fields} }} }}", node=node)
    assert str(error.value).startswith("node.conf:3:") and message in str(error.value)


def test_operator_mode_needs_a_public_key():
    key, node = Issuer("account").public, memory_resolver({})
    assert declare(f"streams {{ S {{ account: {key} }} }}", node=node + NODE)[0].name.account == key
    with pytest.raises(ValueError, match="must be a public account key"):
        declare("streams { S { account: APP } }", node=node + NODE)


def test_two_accounts_may_have_one_name_and_the_same_subjects():
    streams = declare("streams { a { name: S, account: A }, b { name: S, account: B } }", node=TWO_ACCOUNTS)
    assert [(each.name.account, each.name.stream) for each in streams] == [("A", "S"), ("B", "S")]


def test_digest_depends_on_the_declarations_but_not_on_their_layout():
    def digest(text):
        return digest_declarations(declare(f"streams {{ {text} }}"))

    first = digest("A { max_age: 1d, mirror { name: O, filter_subject: a }, metadata { a: b, c: d } }, B {}")
    assert first == digest('B {}\nA { metadata { c: d, a: b }, mirror { filter_subject: a, name: O }, max_age: "24h" }')
    assert len({first, digest("B {}"), digest("B { max_age: 0 }"), digest("B { max_age: 1d }"), digest("")}) == 5
    assert digest("") == ""


def plan(old, new, *, change=lambda config: config):
    """Plan the update of a stream that was created with the fields `old`."""
    [before], [after] = (declare(f"streams {{ S {{ {fields} }} }}", node=CLUSTER) for fields in (old, new))
    account, limits = Account("$G", 0, is_system=False, limits=AccountJetStream()), JetStreamLimits()
    config = change(normalize_config(before.config, limits=limits, account=account))
    account.add(stream := Stream(StreamAssignment(account="$G", config=config, created="", group=1, peers=(1,))))
    return plan_update(after, stream, account, limits)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("max_age: 1d, max_msgs: 5, metadata { a: b, c: d }", ""),
        ("max_age: 1d, max_msgs: 5, metadata { a: b, c: d }", 'max_age: "24h", metadata { c: d }'),
        ("", "max_msgs: 0, max_bytes: -1, num_replicas: 0, duplicate_window: 0, persist_mode: default, subjects: []"),
        ("mirror { name: O, external { api: '$JS.hub.API', deliver: '' } }", "mirror { domain: hub, name: O }"),
        ("sources: [{ name: O, domain: hub }]", "sources: [{ name: O, domain: hub }]"),
        ("republish { dest: 'out.>' }", "republish { dest: 'out.>' }"),
    ],
)
def test_stream_that_is_as_declared_needs_no_update(old, new):
    assert plan(old, new) is None


@pytest.mark.parametrize(
    ("old", "new", "fields"),
    [
        ("max_age: 1d, max_msgs: 5", "max_age: 2d, max_msgs: 5", ["max_age"]),
        (
            "max_bytes: 5, max_msgs_per_subject: 5",
            "max_bytes: -1, max_msgs_per_subject: 6",
            ["max_bytes", "max_msgs_per_subject"],
        ),
        ("max_msgs: 5", "discard: new", ["discard"]),
        ("discard: new", "discard: old", ["discard"]),
        (
            "subjects: [a.b]",
            'subjects: [other, "a.*"], max_msg_size: 10, num_replicas: 3',
            ["max_msg_size", "num_replicas", "subjects"],
        ),
        ("sources: [{ name: A }]", "sources: [{ name: B }, { name: A }]", ["sources"]),
    ],
)
def test_change_that_removes_nothing_is_planned(old, new, fields):
    assert plan(old, new).fields == fields


def test_update_keeps_the_fields_and_metadata_that_it_does_not_name():
    config = plan("description: kept, max_msgs: 5, metadata { a: b, c: d }", "metadata { c: e }").config
    assert (config.description, config.max_msgs, config.metadata["a"], config.metadata["c"]) == ("kept", 5, "b", "e")


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("max_age: 2d", "max_age: 1d", "lowers max_age from 48h0m0s to 24h0m0s"),
        ("max_age: 2d", 'max_age: "1m"', "lowers max_age from 48h0m0s to 1m0s"),
        ("", "max_age: 1d", "lowers max_age from unlimited to 24h0m0s"),
        ("max_msgs: 5", "max_msgs: 4, description: new", "lowers max_msgs from 5 to 4"),
        ("discard: new", "max_bytes: 1KB", "lowers max_bytes from unlimited to 1024"),
        ("max_msgs_per_subject: 2", "max_msgs_per_subject: 1", "lowers max_msgs_per_subject"),
        ("", "retention: interest", "changes retention from limits to interest"),
        ("discard: new, max_msgs: 5", "discard: old", "changes discard from new to old"),
        (
            "discard: new, discard_new_per_subject: true, max_msgs_per_subject: 1",
            "discard_new_per_subject: false",
            "turns off discard_new_per_subject",
        ),
        ("", "allow_msg_ttl: true", "turns on allow_msg_ttl"),
        ("", "allow_msg_schedules: true", "turns on allow_rollup_hdrs"),
        ("", "subject_delete_marker_ttl: 1d", "turns on allow_msg_ttl and turns on allow_rollup_hdrs"),
        ("num_replicas: 3", "num_replicas: 1", "lowers num_replicas from 3 to 1"),
        ("", "first_seq: 100", "raises first_seq"),
        ('subjects: ["a.>", b]', 'subjects: ["a.*", b]', "drops the subject a.>"),
        ("sources: [{ name: A }, { name: B }]", "sources: [{ name: A }]", "drops or changes the source B"),
        ("sources: [{ name: A }]", "sources: [{ name: A, opt_start_seq: 9 }]", "drops or changes the source A"),
    ],
)
def test_change_that_could_remove_messages_is_refused(old, new, reason):
    with pytest.raises(DeclarationError, match=reason):
        plan(old, new)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("", "storage: memory", "can not change storage type"),
        ("", "retention: workqueue", "to/from workqueue"),
        ("mirror { name: A }", "mirror { name: B }", "mirror configuration can not be updated"),
    ],
)
def test_change_that_the_api_forbids_has_the_error_of_the_api(old, new, reason):
    with pytest.raises(ApiError, match=reason):
        plan(old, new)


def test_staged_stream_is_left_to_its_restore():
    with pytest.raises(DeclarationError, match="A restore or a migration"):
        plan("", "description: new", change=lambda config: add_marker(config, "1"))


def test_nodes_must_agree_and_run_their_own_jetstream():
    names = {"name": "n1", "server_id": "", "cluster": "C", "domain": "", "declarations": "a"}
    local = Announcement(node_id=1, storage_epoch=1, incarnation=1, memory_bytes=0, file_bytes=0, **names)
    same, other, without = (
        replace(local, name=f"n{at}", declarations=each) for at, each in enumerate(("a", "b", ""), 2)
    )
    assert find_obstacle([local, same], Stance.OWN) == ""
    assert "n1 differ from those of n3, n4." in find_obstacle([local, same, other, without], Stance.OWN)
    assert "waiting for the hub" in find_obstacle([local], Stance.WAITING)
    assert "Another server runs JetStream" in find_obstacle([local], Stance.DEFERRING)
