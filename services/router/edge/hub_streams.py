"""Creates the hub's side of the template: its copies of a site's streams, and the origins of the site's mirrors."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError, StoreError
from natsfleet.shared.config.declared_json import build_api_config
from natsfleet.shared.config.options.declarations import StreamDeclaration
from natsfleet.shared.wire.go_json.fields import JsonObject


class HubStreamError(StoreError):
    """JetStream has answered, and one of the hub's streams cannot be as the template declares it."""

    def __init__(self, stream: str, reason: str) -> None:
        super().__init__(f"cannot set up the hub's stream {stream}: {reason}")
        self.stream, self.reason = stream, reason


class _External(msgspec.Struct):
    api: str = ""
    deliver: str = ""


class _Source(msgspec.Struct):
    name: str
    external: _External = msgspec.field(default_factory=_External)


async def create_hub_streams(client: JetStreamClient, declarations: Iterable[StreamDeclaration]) -> None:
    """Create those that are missing. Raise StoreError."""
    for each in declarations:
        wanted = build_api_config(each)
        try:
            if (existing := await client.find_stream(each.name)) is None:
                await client.call(f"STREAM.CREATE.{each.name}", wanted)
            elif "sources" in wanted and (adapted := _adapt_source(existing.config, wanted)):
                await client.call(f"STREAM.UPDATE.{each.name}", adapted)
        except RejectedError as error:
            raise HubStreamError(each.name, str(error)) from None


def _adapt_source(existing: JsonObject, wanted: JsonObject) -> JsonObject | None:
    """A copy that was made before the site enrolled needs the site's deliver prefix. It keeps its position."""
    (source,) = msgspec.convert(wanted["sources"], list[_Source])
    entries = msgspec.convert(existing.get("sources") or [], list[JsonObject])
    for index, each in enumerate(msgspec.convert(entries, list[_Source])):
        if (each.name, each.external.api) == (source.name, source.external.api):
            entries[index] = entries[index] | {"external": source.external}
            return None if each == source else existing | {"sources": entries}
    raise RejectedError(f"it exists, and does not source {source.name} from this site")
