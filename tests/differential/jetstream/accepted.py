"""The accepted differences from nats-server. Every other difference is a finding.

`docs/compatibility/jetstream.md` describes them for users. These are not generated at all:

- An update to `"republish": {}`. nats-server accepts it and then stores each message endlessly; natsfleet rejects it.
- `Nats-Expected-Last-Msg-Id` on a cluster. nats-server treats a mismatch as a write error and the stream stops responding.
  In a fast batch, nats-server continues a batch that allows no gaps.
- A restart of all nodes with a replicated memory stream. Only natsfleet keeps the messages.
- `no_hdr` in a direct get batch. nats-server counts the messages that it sent as pending.
"""

from __future__ import annotations

import re

import msgspec

from tests.differential.jetstream import situations
from tests.differential.jetstream.differences import Difference
from tests.differential.jetstream.operations import Json
from tests.differential.jetstream.situations import History, Situation

_POSITION = r"/(delivered|ack_floor)/"
_DELIVERY = r"^\S+ (inbox#|push#)/|^(pull|ack) reply/"
_TERMINATED = r'MSG_TERMINATED\S+: "<absent>" != '


class Accepted(msgspec.Struct, frozen=True):
    """Applies in `situation`, if the regular expression `pattern` is found in `Difference.signature`."""

    name: str
    reason: str
    pattern: str
    situation: Situation = situations.always

    def explains(self, difference: Difference, history: History) -> bool:
        """Return whether this entry covers the difference."""
        return bool(re.search(self.pattern, difference.signature) and self.situation(history))


REPORTING = (
    Accepted("version", "Each server reports its own version.", r"/metadata/_nats\.ver:"),
    Accepted(
        "json_error",
        "The rest of the description comes from the JSON library.",
        r'/error: "400/10025 invalid JSON.* != "400/10025 invalid JSON'
        r'|/status: "400 Bad Request - (json:|invalid character|unexpected end).* != "400 Bad Request',
    ),
    Accepted(
        "unknown_consumer",
        "natsfleet answers a pull for an unknown consumer with 503, where nats-server is silent.",
        r'^pull reply/0: "<absent>" != "503"',
    ),
    Accepted(
        "republished_rollup",
        "natsfleet renames a rollup of the whole stream in a republished message, so that it empties no other stream.",
        r'republished/[#\d]+/(Nats-Rollup: "all" != "<absent>"|Natsfleet-Original-Rollup: "<absent>" != "all")',
    ),
    Accepted(
        "removed_message_deliveries",
        "For a removed message, nats-server reports one redelivery too few.",
        r"^(?!ack )\S+ ADVISORY\.CONSUMER\.MSG_TERMINATED\S+/deliveries:",
    ),
    Accepted(
        "purged_message_advisory",
        "nats-server reports a pending message as terminated by some purges of exactly one message.",
        r"^STREAM\.PURGE \S+MSG_TERMINATED\S+/0: ",
    ),
    Accepted(
        "empty_batch",
        "nats-server calls an atomic batch that ends at sequence 0 too large.",
        r'^atomic-batch reply/0/error: "400/10199 .* != "400/10176 ',
    ),
    Accepted(
        "sourcing_progress",
        "nats-server's lag is one too low, and it reports no message that the stream rejects or discards.",
        r'/(mirror|sources/[#\d]+)/(lag:|seq: "<absent>" != '
        r'|error: (null|"<absent>") != "\d+/(10054|10077|10109|10169|10172) )',
    ),
    Accepted(
        "full_copy_consumer",
        "While a `discard: new` copy is full, nats-server creates a new consumer every 2 s.",
        r'CONSUMER\.(CREATED|DELETED)\.S#\.JS_\w+/[0#]: "object" != "<absent>"',
        situations.copies_with_discard_new,
    ),
    Accepted(
        "stored_positions",
        "With replicas or memory storage, and after a purge, nats-server counts filtered-out messages as delivered. "
        "It may also start the ack floor at 0, and `last_per_subject` at a transformed subject.",
        _POSITION + "stream_seq:",
        situations.reports_unstored_positions,
    ),
    Accepted(
        "clustered_responses",
        "A nats-server cluster responds differently from a standalone nats-server. natsfleet does not.",
        "|".join(
            [
                r'"408 Request Timeout" != "404 No Messages"',  # the end of a `no_wait` pull
                r'"404/\d+ \w+ not found" != "(412/10185|400/10025)',  # the order of checks
                r"\.LIST reply/0/total:",  # with an offset beyond the end
                r"(consumer|CONSUMER).*/_nats\.req\.level:",  # after an update with an ignored `pause_until`
                r'/sources/[#\d]+/error: null != "404/10059',  # for a source that an update added
                r"^(restart|stepdown) \S+/last_active:",
            ]
        ),
        situations.is_clustered,
    ),
    Accepted(
        "clustered_advisories",
        "A nats-server cluster omits some advisories about consumers, and repeats others after an update.",
        "|".join(
            [
                r'CONSUMER\.CREATED\.S#\.JS_\w+/0: "<absent>" !=',
                r'^STREAM\.DELETE ADVISORY\.CONSUMER\.DELETED\S+ "<absent>" !=',
                r'^(consumer\S*|CONSUMER\.PAUSE) ADVISORY\.CONSUMER\.CREATED\S+ "object" !=',
                r'^CONSUMER\.PAUSE ADVISORY\.CONSUMER\.PAUSE\S+/#: "object" !=',
                r'^(stream-update \S+UPDATED\.S#/#|(?!stream-update)\S+ \S+UPDATED\.S#/0): "object" !=',
            ]
        ),
        situations.is_clustered,
    ),
    Accepted(
        "replicated_memory_bytes",
        "natsfleet also keeps a replicated memory stream on disk, and counts the stored size.",
        r"/state/bytes:",
        situations.has_replicated_memory_stream,
    ),
)
"""Only the reported value differs, so the comparison continues."""

DIVERGING = (
    Accepted(
        "durable_update",
        "nats-server gives a consumer that becomes durable an inactive threshold of 5 s.",
        r'/config/inactive_threshold: # != "<absent>"',
        situations.made_consumer_durable,
    ),
    Accepted(
        "delivery_update",
        "nats-server keeps the old deliver group, sampling or priority policy.",
        rf"/push_bound:|METRIC\.CONSUMER\.ACK|/priority_groups/|{_DELIVERY}",
        situations.changed_delivery,
    ),
    Accepted(
        "filter_update",
        "After a filter change, nats-server misses new messages or the removal of pending ones.",
        rf"/num_pending:|/state/messages:|{_DELIVERY}|{_TERMINATED}",
        situations.changed_filter,
    ),
    Accepted(
        "start_beyond_end",
        "In a restart, nats-server forgets a start position that the stream has not reached.",
        rf"{_POSITION}|/num_pending:|{_DELIVERY}",
        situations.restarted_before_the_start,
    ),
    Accepted(
        "interest_cleanup",
        "nats-server keeps unwanted messages before a consumer's start, and after a change to interest retention.",
        r"/state/messages:",
        situations.has_unwanted_messages,
    ),
    Accepted(
        "ack_after_reset",
        "nats-server removes a message on an ack for a delivery that a reset has cancelled.",
        r"^ack \S+/state/messages:",
        situations.reset_consumer,
    ),
    Accepted(
        "skipped_by_reset",
        "At a leader change, a nats-server cluster removes the messages of a work queue that a reset has skipped.",
        r"^(restart|stepdown) \S+/state/messages:",
        situations.lost_jobs_after_reset,
    ),
    Accepted(
        "pull_at_step_down",
        "nats-server ends an open pull at a change of leader. natsfleet passes it on, with a heartbeat if it has any.",
        r'^stepdown inbox#/[0#](: "409 Leadership Change" != "<absent>"'
        r'|/status: "409 Leadership Change" != "100 Idle Heartbeat")',
    ),
    Accepted(
        "resumed_delivery",
        "After an early resume, or a purge of pending messages, nats-server delivers only at the next event.",
        r'^(STREAM\.PURGE|CONSUMER\.PAUSE) (inbox#|push#)/[0#]: "<absent>" != ',
    ),
    Accepted(
        "purge_by_subject",
        "nats-server moves the ack floor past pending messages, and may not terminate a message or resume delivery.",
        rf"^(STREAM\.PURGE|publish|expire) (\S+{_POSITION}|inbox#/|push#/|\S+{_TERMINATED})",
        situations.purged_by_subject,
    ),
    Accepted(
        "purge_drops_redeliveries",
        "Any purge empties nats-server's redelivery queue, so a message that got a NAK waits for its ack wait.",
        _DELIVERY,
        situations.purged_after_nak,
    ),
    Accepted(
        "removal_acks_earlier",
        "If acks are cumulative, nats-server takes the removal of a pending message as an ack for all earlier ones.",
        rf"^(STREAM\.MSG\.DELETE|STREAM\.PURGE|publish|expire) state/\S+(/state/messages:|{_POSITION}|/num_ack_pending:)",
        situations.removed_with_cumulative_acks,
    ),
    Accepted(
        "max_deliver",
        "In nats-server, an ack after `max_deliver` does not move the ack floor.",
        r"^ack \S+/ack_floor/",
        situations.reached_max_deliver,
    ),
    Accepted(
        "last_per_subject",
        "nats-server stalls or miscounts when one of the initial messages is removed or does not fit a pull.",
        rf"/num_pending:|{_DELIVERY}",
        situations.delivers_last_per_subject,
    ),
    Accepted(
        "rate_limit",
        "With a rate limit, nats-server never delivers a message whose subjects take it above `max_msg_size`.",
        _DELIVERY,
        situations.limits_rate_and_message_size,
    ),
    Accepted(
        "fast_batch_repeat",
        "nats-server sends no final PubAck for a repeated sequence after a rejection.",
        r'^fast-batch reply/[0#]: "<absent>" != "object"',
        situations.had_rejected_fast_message,
    ),
    Accepted(
        "fast_batch_after_atomic",
        "nats-server checks a fast batch against a last sequence that includes part of a rejected atomic batch.",
        r"^fast-batch .*wrong last sequence",
        situations.had_rejected_atomic_batch,
    ),
    Accepted(
        "duplicate_after_restart",
        "In a restart, nats-server forgets the IDs of removed messages.",
        r"^publish reply/0/(seq|duplicate):",
        situations.restarted_without_messages,
    ),
    Accepted(
        "multi_last_beyond_end",
        "nats-server finds nothing in a file stream if `up_to_seq` is beyond its end.",
        r'^DIRECT\.GET reply/0/status: "404 No Results" != ',
        situations.reads_beyond_the_end,
    ),
    Accepted(
        "source_cycle",
        "nats-server accepts some rings of filtered sources.",
        r'/error: null != "500/10052 detected cycle"',
    ),
    Accepted(
        "source_update",
        "nats-server may skip the older messages of an added source, and reuses the consumer of a changed one.",
        r"^stream-update (ADVISORY\.CONSUMER\.\w+\.S#\.JS_SRC|state/STREAM\.INFO\.S#/state/)",
        situations.changed_sources,
    ),
    Accepted(
        "full_copy",
        "nats-server resumes a full `discard: new` copy only every 2 s, and a replicated mirror exceeds the limit.",
        r"state/STREAM\.INFO\.S#/state/messages:",
        situations.frees_or_overfills_copy,
    ),
    Accepted(
        "replicated_memory_limit",
        "The larger size of a replicated memory stream's messages also counts against `max_bytes`.",
        r"/state/(messages|first_seq):|maximum bytes exceeded|message to large",
        situations.limits_replicated_memory_stream,
    ),
)
"""The states differ afterwards, so the sequence ends. `accepted_sequences/` has an example of each."""


def correct_stream_state(state: Json) -> None:
    """Undo a nats-server bug that a pattern cannot single out: a new file stream lists sequence 0 as deleted."""
    if state.get("deleted") == [0]:
        del state["deleted"], state["num_deleted"]
