"""The buttons of streams, buckets, consumers and subjects, with the fields of their dialogs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from natsfleet.monitor.console.pages.layout import Action, Field, Tools
from natsfleet.monitor.console.settings import SETTINGS, Kind, display_name, read_letter_target
from natsfleet.shared.system.stream_lists import ConsumerRow, StreamDetail, StreamRow
from natsfleet.shared.wire.buckets import StreamKind, classify_config
from natsfleet.shared.wire.go_json.fields import JsonObject

_ENCODING: Final = Field("encoding", "The text above is", choices=("text", "hex"))
_DESTRUCTIVE: Final = ("purge", "delete_stream", "rewind", "delete_consumer")
_PURGE_FILTERS: Final[Mapping[StreamKind, Sequence[Field]]] = {
    "stream": (Field("subject", "Only this subject", hint="all"),),
    "keys": (Field("key", "Only this key", hint="all"),),
    "objects": (),
}
_NOUNS: Final = {"stream": "stream", "keys": "key-value bucket", "objects": "object store"}


def _setting_fields(kind: Kind, config: object = None) -> list[Field]:
    """Return the fields for a new object, or those that can be changed in this configuration."""
    values: JsonObject = config if isinstance(config, dict) else {}
    return [
        Field(
            f"settings.{each.name}",
            each.label,
            each.format(values),
            choices=each.choices,
            hint=each.hint,
            syntax=f"{kind}.{each.name}" if each.number or each.is_list else "",
        )
        for each in SETTINGS[kind]
        if config is None or not each.is_fixed
    ]


def create_action(kind: Kind) -> Action:
    label = f"Create a{'n' * (kind == 'objects')} {_NOUNS[kind]}"
    return Action(
        label, label, {"action": "create_stream", "kind": kind}, [Field("name", "Name"), *_setting_fields(kind)]
    )


def _message_fields(subject: str) -> list[Field]:
    return [
        Field("subject", "Subject", subject),
        Field("headers", "Headers, one NAME: VALUE per line", is_long=True),
        Field("payload", "Payload", is_long=True),
        _ENCODING,
    ]


def subject_actions(subject: str) -> list[Action]:
    return [
        Action("Publish", "Publish a message?", {"action": "publish"}, _message_fields(subject)),
        Action("Send a request", "Send a request?", {"action": "request"}, _message_fields(subject)),
    ]


def read_config(row: StreamRow, detail: StreamDetail) -> JsonObject:
    return detail.config if isinstance(detail.config, dict) else {"name": row.name}


def stream_tools(row: StreamRow, detail: StreamDetail, account_name: str) -> Tools:
    name = row.name
    config = read_config(row, detail)
    shown = display_name(config)
    kind = classify_config(config)
    actions = list[Action]()
    is_read_only = bool(config.get("sealed") or config.get("mirror"))

    def add(label: str, question: str, action: str, *fields: Field, **more: int) -> None:
        actions.append(
            Action(label, question, {"action": action, "stream": name, **more}, fields, action in _DESTRUCTIVE)
        )

    if kind == "keys" and not is_read_only:
        fields = [Field("key", "Key"), Field("payload", "Value", is_long=True), _ENCODING]
        if config.get("allow_msg_ttl"):
            fields.append(Field("ttl", "Time to live", hint="that of the bucket", syntax="ttl"))
        add("Add a key", "Add a key?", "put_key", *fields, revision=0)
    elif kind == "objects" and not is_read_only:
        fields = [Field("file", "File", type="file"), Field("name", "Name of the object", hint="that of the file")]
        add("Upload", f"Upload an object to {shown}", "upload_object", *fields)
    elif kind == "stream":
        subject = next(iter(detail.subjects), "").removesuffix(">").removesuffix("*")
        if not is_read_only:
            add("Publish", "Publish a message?", "publish", *_message_fields(subject))
        consumer = Field("consumer", "Name"), *_setting_fields("consumer")
        add("Create a consumer", "Create a pull consumer", "create_consumer", *consumer)
    add("Change settings", f"Change the settings of {shown}", "update_stream", *_setting_fields(kind, detail.config))
    if row.replicas > 1:
        add("Move the leader", f"Let another node lead {name}?", "move_leader")
    if not (config.get("sealed") or config.get("deny_purge")):
        add("Purge", f"Purge {shown}?", "purge", *_PURGE_FILTERS[kind])
    add(f"Remove the {_NOUNS[kind]}", f"Remove {shown}?", "delete_stream")
    title = {"stream": "Messages", "keys": "Keys", "objects": "Objects"}[kind]
    return Tools(
        title,
        row.account,
        actions,
        name,
        kind if kind in ("keys", "objects") else "messages",
        account_name=account_name,
        is_read_only=is_read_only,
        allows_deletes=kind == "stream" and not config.get("deny_delete"),
        allows_ttl=bool(config.get("allow_msg_ttl")),
    )


def consumer_tools(stream: StreamRow, row: ConsumerRow, account_name: str) -> Tools:
    count = None
    if target := letter_target(row):
        count = {"action": "count_letters", "stream": target, "origin": stream.name, "consumer": row.status.name}
    actions = _consumer_actions(stream.name, row)
    return Tools("Actions", stream.account, actions, account_name=account_name, count_request=count)


def letter_target(row: ConsumerRow) -> str:
    return read_letter_target(row.config) if isinstance(row.config, dict) else ""


def _consumer_actions(stream: str, row: ConsumerRow) -> list[Action]:
    name = row.status.name

    def build(label: str, question: str, action: str, *fields: Field) -> Action:
        request: dict[str, str | int] = {"action": action, "stream": stream, "consumer": name}
        return Action(label, question, request, fields, action in _DESTRUCTIVE)

    position = Field("seq", "To the sequence", syntax="count"), Field("since", "Or to the time", type="datetime-local")
    pause = build("Pause", f"Stop the deliveries of {name}?", "pause", Field("duration", "For", "1h", syntax="pause"))
    resume = build("Resume", f"Resume the deliveries of {name}?", "resume")
    settings = _setting_fields("consumer", row.config)
    return [
        resume if row.is_paused else pause,
        build("Change settings", f"Change the settings of {name}", "update_consumer", *settings),
        build("Rewind", f"Where should {name} go on?", "rewind", *position),
        build("Remove the consumer", f"Remove {name}?", "delete_consumer"),
    ]
