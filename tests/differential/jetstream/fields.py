"""The values that sequences use for configuration fields, headers and requests.

A table is a list of fragments, which the generator merges. A fragment in a `BAD_` table is invalid or borderline by
itself; the others can still conflict with each other. Durations are too long to elapse during a sequence, or so short
that the operation waits for them.
"""

from __future__ import annotations

from tests.differential.jetstream.operations import Json

SECOND = 10**9
HOUR = 3600 * SECOND
SHORT_EXPIRY = SECOND // 50
PAST = "2001-01-01T00:00:00Z"
FUTURE = "2099-01-01T00:00:00Z"
SUBJECTS = ["a.x", "a.y", "a.z.1"]
FILTERS = ["a.x", "a.y", "a.*", "a.>", "*.x", "a.none"]


def each(**fields: list[Json]) -> list[Json]:
    """Return one fragment for each value of each field."""
    return [{name: value} for name, values in fields.items() for value in values]


def flags(names: str) -> list[Json]:
    """Return one fragment for each of these boolean fields, set to true."""
    return [{name: True} for name in names.split()]


def nats_headers(fragments: list[Json]) -> list[Json]:
    """Turn field names such as `Msg_Id` into header names such as `Nats-Msg-Id`."""
    return [{"Nats-" + name.replace("_", "-"): str(value) for name, value in one.items()} for one in fragments]


LIMITS = [
    *each(retention=["interest", "workqueue"], max_msgs=[1, 3], max_bytes=[100, 400], max_msgs_per_subject=[1, 2]),
    *each(max_msg_size=[20, 120], storage=["memory"], first_seq=[3]),
    {"discard": "new", "max_msgs": 2},
    {"discard": "new", "max_bytes": 150},
    {"discard": "new", "discard_new_per_subject": True, "max_msgs_per_subject": 1},
]
MESSAGE_FEATURES = [
    *flags("allow_rollup_hdrs allow_msg_ttl allow_msg_counter allow_msg_schedules"),
    {"allow_msg_ttl": True, "subject_delete_marker_ttl": HOUR},
    *each(subject_transform=[{"src": "a.*", "dest": "a.t.{{wildcard(1)}}"}, {"dest": "t.>"}]),
    *each(republish=[{"src": ">", "dest": "copy.>"}, {"src": "a.x", "dest": "copy.x", "headers_only": True}]),
]
CONSUMER_LIMITS = each(max_consumers=[1], consumer_limits=[{"max_ack_pending": 2}, {"inactive_threshold": HOUR}])
STREAM = [
    *LIMITS,
    *MESSAGE_FEATURES,
    *CONSUMER_LIMITS,
    *flags("no_ack allow_direct deny_delete deny_purge allow_atomic allow_batched pedantic sealed"),
    *each(description=["text"], subjects=[["a.x", "a.y"], ["a.*", "c"], None], retention=["limits"]),
    *each(max_age=[100 * SECOND, HOUR], duplicate_window=[90 * SECOND, 2 * HOUR], compression=["s2", "none"]),
    *each(persist_mode=["async", "default"], metadata=[{"k": "v"}, {}], num_replicas=[1], discard=["old", "new"]),
    *each(placement=[{}, {"cluster": "C1"}]),
]
BAD_STREAM = [
    *flags("mirror_direct discard_new_per_subject unknown_field"),
    *each(name=["", "other"], retention=["x"], storage=["x"], discard=["x"], compression=["x"], persist_mode=["x"]),
    *each(subjects=[["a..b"], ["a.x", "a.x"], ["a.*", "a.x"], ["$JS.API.x"], ["$SYS.x"], [""], ["a b"], ["b.x"]]),
    *each(max_msgs=[-2, 0, "1"], max_bytes=[-2, 2**62], max_msgs_per_subject=[-2], max_msg_size=[-2, 2**31]),
    *each(max_consumers=[-2], max_age=[-1, 1], duplicate_window=[-1, 1], num_replicas=[-1, 5, 6], first_seq=[-1]),
    *each(subject_delete_marker_ttl=[-1, 1, HOUR], metadata=[{"_nats.x": "1"}, {"k": 1}]),
    *each(placement=[{"tags": ["none"]}, {"preferred": "n1"}], consumer_limits=[{"max_ack_pending": -2}]),
    *each(republish=[{"src": "a.>", "dest": "a.>"}, {"src": "q", "dest": "copy.q"}, {"dest": "copy.*"}]),
    *each(subject_transform=[{}, {"src": "a..", "dest": "t"}, {"src": "a.*", "dest": "t.{{wildcard(2)}}"}]),
]
SOURCE = [
    *each(filter_subject=FILTERS[:3], opt_start_seq=[2, 9], opt_start_time=[PAST, FUTURE]),
    *each(subject_transforms=[[{"src": "a.>", "dest": "t.>"}], [{"src": "a.x", "dest": "t.x"}, {"src": "a.y"}]]),
]
BAD_SOURCE = [
    *each(name=["", "a.b", "S3", "S9"], filter_subject=["a..b"], external=[{"api": "$JS.API"}, {"api": "x.*"}]),
    *each(subject_transforms=[[{"src": "a.>"}, {"src": "a.x"}], [{"src": "a.x", "dest": "t.*"}]]),
    *each(consumer=[{}, {"name": "C1"}, {"name": "C1", "deliver_subject": "feed.S1"}]),
]

DELIVERY = [
    *each(ack_policy=["all", "none"], max_deliver=[1, 2], max_ack_pending=[1, 2], filter_subject=FILTERS[:3]),
    *each(deliver_policy=["last", "new"], filter_subjects=[["a.x", "a.y"]], headers_only=[True], max_waiting=[1]),
    *each(max_batch=[2], max_bytes=[300], max_expires=[HOUR // 2], sample_freq=["100%"], backoff=[[HOUR, 2 * HOUR]]),
    {"deliver_policy": "last_per_subject", "filter_subject": "a.>"},
    *({"deliver_policy": "by_start_sequence", "opt_start_seq": start} for start in (2, 9)),
    *({"deliver_policy": "by_start_time", "opt_start_time": start} for start in (PAST, FUTURE)),
]
PRIORITIES = [
    {"priority_groups": ["g"], "priority_policy": policy} for policy in ("pinned_client", "overflow", "prioritized")
]
PUSH = [
    *each(deliver_group=["q"], idle_heartbeat=[HOUR], rate_limit_bps=[10**9]),
    {"flow_control": True, "idle_heartbeat": HOUR},
]
CONSUMER = [
    *DELIVERY,
    *PRIORITIES,
    *each(description=["text"], ack_wait=[HOUR], inactive_threshold=[HOUR, 2 * HOUR], num_replicas=[1]),
    *each(mem_storage=[True], metadata=[{"k": "v"}], pause_until=[PAST, FUTURE], replay_policy=["original"]),
    {"durable_name": None, "inactive_threshold": HOUR},
    PRIORITIES[0] | {"priority_timeout": HOUR},
]
BAD_CONSUMER = [
    *PUSH,
    *flags("flow_control direct sourcing unknown_field"),
    *each(durable_name=["other", "a.b"], name=["other", "a*"], ack_policy=["x", "flow_control", None]),
    *each(deliver_policy=["x", "by_start_sequence", "by_start_time", "last_per_subject"], replay_policy=["x"]),
    *each(opt_start_seq=[1, -1], opt_start_time=[PAST, "x"], ack_wait=[-1], max_deliver=[-2], backoff=[[-1], []]),
    *each(filter_subject=["a..b", "other"], filter_subjects=[["a.x", "a.*"], ["a.x", "a.x"], [""], ["a.x"]]),
    *each(sample_freq=["x", "-1", "200"], max_waiting=[-1], max_ack_pending=[-1, -2], max_batch=[-1], max_bytes=[-1]),
    *each(max_expires=[-1, 1], idle_heartbeat=[-1, 1], inactive_threshold=[-1], num_replicas=[-1, 5]),
    *each(deliver_subject=["a.x", "push.*", "push..x", "elsewhere"], priority_policy=["x", "overflow"]),
    *each(priority_groups=[["g"]], priority_timeout=[-1, HOUR], metadata=[{"_nats.x": "1"}]),
    *(PRIORITIES[1] | {"priority_groups": groups} for groups in ([""], ["a b"], ["g", "h"], ["g" * 17])),
]
CONSUMER_REQUEST = each(pedantic=[True], action=["create"])
BAD_CONSUMER_REQUEST = each(action=["update", "x"], stream_name=["other"], config=[None])

HEADERS = nats_headers(
    [
        *each(Msg_Id=["m1", "m1", "m2"], Expected_Stream=["S1"], Expected_Last_Sequence=[0, 1, 2]),
        *each(Expected_Last_Subject_Sequence=[0, 1, 2], Expected_Last_Msg_Id=["m1"], Rollup=["sub", "all"]),
        *each(TTL=["2h", "600", "never"], Incr=["+1", "-3", 10**30], Custom=["v"]),
        {"Expected_Last_Subject_Sequence": 1, "Expected_Last_Subject_Sequence_Subject": "a.*"},
    ]
)
BAD_HEADERS = nats_headers(
    [
        *each(Msg_Id=[""], Expected_Stream=["other"], Expected_Last_Sequence=["x", -1, ""], Rollup=["x", "ALL"]),
        *each(Expected_Last_Subject_Sequence=["x"], Expected_Last_Subject_Sequence_Subject=["a.x"]),
        *each(TTL=["x", -1, 0, "1ms"], Incr=["x", "1.5", ""], Required_Api_Level=[1, 99, "x"], Counter_Sources=["x"]),
        *each(Marker_Reason=["MaxAge"], Stream_Source=["x 1"], Batch_Sequence=[1], Batch_Commit=[1], Subject=["x"]),
        *each(Schedule=["x"], Schedule_Target=["a.y"], Scheduler=["a.x"], Schedule_Next=["purge"]),
    ]
)
SCHEDULES = nats_headers(
    [
        {"Schedule": f"@at {FUTURE}", "Schedule_Target": "a.target"} | change
        for change in (
            *each(Schedule=["@every 1h", "@yearly", "0 0 0 1 1 *", "@every 1ms"], Schedule_Target=["a.x", "a.*", "q"]),
            *each(Schedule_TTL=["1h", "x"], Schedule_Source=["a.y", "a.*"], Schedule_Rollup=["sub", "x"]),
            *each(Schedule_Time_Zone=["UTC", "x"]),
        )
    ]
)
BAD_BATCH = nats_headers(each(Batch_Id=["i" * 65, "other"], Batch_Sequence=[0, 1, 9, "x"], Batch_Commit=[0, "x"]))
BAD_FAST = ["f.1.x.1.0", "f.1.ok.0.0", "f.1.ok.2.0", "f.1.ok.1.1", "f.1.ok.1.9", "u.1.ok.2.1", "i" * 65 + ".1.ok.1.0"]

PULL = [
    *each(no_wait=[True, True], expires=[HOUR, SHORT_EXPIRY], max_bytes=[10, 200, 1000]),
    {"expires": HOUR, "idle_heartbeat": HOUR // 4},
]
PULL_BY_POLICY = {
    "pinned_client": each(id=["$PIN", "$PIN", "wrong"]),
    "overflow": each(min_pending=[1, 3], min_ack_pending=[1, 2]),
    "prioritized": each(priority=[1, 5]),
}
BAD_PULL = [
    *each(batch=[None, 0, -1, "x"], max_bytes=[-1], expires=[-1], idle_heartbeat=[HOUR], group=["other", None]),
    *each(priority=[-1, 10], min_pending=[1], id=["wrong"], unknown_field=[1]),
]
ACKS = ["+ACK", "", "-NAK", "-NAK", "+WPI", "+TERM", "+TERM reason", "+NXT", "+NXT 2", "+OK", "x", "-NAK x", "-NAK 1h"]
ACKS += [f'-NAK {{"delay": {HOUR}}}', '+NXT {"batch": 2, "no_wait": true}']

GET = each(seq=[1, 2, 4, 99], last_by_subj=FILTERS, next_by_subj=FILTERS, start_time=[PAST, FUTURE])
MULTI_GET = each(multi_last=[["a.>"], ["a.x", "a.y"], ["a.*", "a.x"], ["a.none"]])
GET_OPTIONS = each(
    batch=[1, 2, 9], max_bytes=[1, 100], up_to_seq=[2], up_to_time=[PAST, FUTURE], no_hdr=[True], seq=[2]
)
BAD_GET = each(seq=[0, -1], batch=[-1], last_by_subj=["a..b", "a.x"], multi_last=[[], [""]], unknown_field=[1])
PURGE = each(filter=FILTERS, seq=[1, 2, 3, 99], keep=[1, 2, 99])
