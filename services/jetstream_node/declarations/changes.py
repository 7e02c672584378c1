"""Decides what a declaration changes in an existing stream, and whether this node may make the change now."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.declarations.checks import DeclaredStream
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.extension import Stance
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.sources import build_key
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.streams.validation import normalize_config, validate_update
from natsfleet.shared.config.copy_rules import keep_earlier_subjects
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.subjects.tokens import covers
from natsfleet.shared.wire.jetstream_values import COPY_KEY, UNSENT_KEY
from natsfleet.shared.wire.times import format_go_duration

_LIMITS: Final = ("max_age", "max_msgs", "max_bytes", "max_msgs_per_subject")
_REMOVING_FEATURES: Final = ("allow_msg_ttl", "allow_rollup_hdrs")
"""With these, the headers of messages remove messages. That includes those from a source, and TTLs already stored."""
_NODES_NAMED_MAX: Final = 5


class DeclarationError(Exception):
    """A declaration is not applied. The text says why, and what the operator can do."""


class Update(Struct, frozen=True):
    """The body of an update request, and the declared `fields` that it changes."""

    config: StreamConfig
    fields: list[str]


def plan_update(declared: DeclaredStream, stream: Stream, account: Account, limits: JetStreamLimits) -> Update | None:
    """Return None if the stream is as declared. Raise DeclarationError or ApiError if it must stay as it is."""
    old = stream.config
    if is_staged(old) or stream.assignment.restorer:
        raise DeclarationError("A restore or a migration is filling the stream. Wait until it has ended")
    wanted = replace(old, **{name: getattr(declared.config, name) for name in declared.fields})
    wanted = replace(wanted, metadata=old.metadata | keep_earlier_subjects(old.metadata, wanted.metadata))
    if wanted == old:
        return None
    if "duplicate_window" not in declared.fields and wanted.max_age > 0:
        wanted = replace(wanted, duplicate_window=min(wanted.duplicate_window, wanted.max_age))
    new = normalize_config(wanted, limits=limits, account=account)
    if not (fields := sorted(name for name in declared.fields if getattr(new, name) != getattr(old, name))):
        return None
    validate_update(old, new)
    accepted = replace(old, **{name: getattr(new, name) for name in declared.confirmed if name in declared.fields})
    if losses := list(list_losses(accepted, new)):
        raise DeclarationError(
            f"It could lose messages, because it {' and '.join(losses)}. "
            "Change the declaration, repeat each such field with its value in the declaration's `confirm` block, "
            "or make this change yourself, for example with `nats stream edit`"
        )
    return Update(wanted, fields)


def plan_protection(declared: DeclaredStream, stream: Stream) -> Update | None:
    """Return the update that makes the stream keep its unsent messages as declared, and changes nothing else.

    A stream gets it even if the rest of its declaration is refused, because it would otherwise lose messages.
    """
    old, metadata = stream.config, declared.config.metadata
    if is_staged(old) or stream.assignment.restorer:
        return None
    if not metadata.get(COPY_KEY) or metadata.get(UNSENT_KEY) == "drop":
        return None
    keys = {key: metadata[key] for key in (COPY_KEY, UNSENT_KEY) if key in metadata}
    if keys.items() <= old.metadata.items():
        return None
    return Update(replace(old, metadata=old.metadata | keys), ["metadata"])


def list_losses(old: StreamConfig, new: StreamConfig) -> Iterator[str]:
    """Yield the changes between two normalized configurations that could lose messages, whatever is stored now."""
    for name in _LIMITS:
        before, after = getattr(old, name), getattr(new, name)
        if after > 0 and not 0 < before <= after:
            yield f"lowers {name} from {_format_limit(name, before)} to {_format_limit(name, after)}"
    if new.retention != old.retention:
        yield f"changes retention from {old.retention} to {new.retention}"
    if old.discard == "new" and new.discard == "old" and max(new.max_msgs, new.max_bytes) > 0:
        yield "changes discard from new to old"
    if old.discard_new_per_subject and not new.discard_new_per_subject and new.max_msgs_per_subject > 0:
        yield "turns off discard_new_per_subject"
    for name in _REMOVING_FEATURES:
        if getattr(new, name) and not getattr(old, name):
            yield f"turns on {name}"
    if new.num_replicas < old.num_replicas:
        yield f"lowers num_replicas from {old.num_replicas} to {new.num_replicas}"
    if new.first_seq > old.first_seq:
        yield f"raises first_seq from {old.first_seq} to {new.first_seq}"
    # A publisher that asks for no ack would not notice that its messages are no longer stored.
    if uncovered := [each for each in old.subjects if not any(covers(kept, each) for kept in new.subjects)]:
        yield f"drops the subject {uncovered[0]}"
    # An origin with interest retention removes what it has kept for a source's consumer when that is deleted.
    sources = {build_key(source): source for source in new.sources}
    if dropped := [source.name for source in old.sources if sources.get(build_key(source)) != source]:
        yield f"drops or changes the source {dropped[0]}"


def _format_limit(name: str, limit: int) -> str:
    if limit <= 0:
        return "unlimited"
    return format_go_duration(limit) if name == "max_age" else str(limit)


def find_obstacle(online: Sequence[Announcement], stance: Stance) -> str:
    """Return why no node may apply declarations now, or an empty string. This node is the first of the `online` ones.

    If each leader applied its own file, every election during a rolling change could undo the previous leader's work.
    """
    if stance is Stance.WAITING:
        return "JetStream is waiting for the hub. Connect the hub, or set `extension_hint: no_extend`"
    if stance is Stance.DEFERRING:
        return (
            "Another server runs JetStream for this domain. Create the stream there, or give this site its own domain"
        )
    if others := sorted(node.name for node in online if node.declarations != online[0].declarations):
        return (
            f"The declarations of {online[0].name} differ from those of {', '.join(others[:_NODES_NAMED_MAX])}. "
            "Give all JetStream nodes the same ones, and reload them"
        )
    return ""


def find_template_obstacle(online: Sequence[Announcement]) -> str:
    """Like `find_obstacle`, for the hub's side of the edge template. A node of release 1.2.0 announces none."""
    if others := sorted(node.name for node in online if node.template not in (None, online[0].template)):
        return (
            f"The edge template of {online[0].name} differs from that of {', '.join(others[:_NODES_NAMED_MAX])}. "
            "Give all JetStream nodes the same edge block, and reload them"
        )
    return ""
