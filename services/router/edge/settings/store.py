"""The stream with the layers of settings, the latest rollout, and the last report about each site.

It is in the sites' account, so that account's backups include it.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Sequence
from typing import Final, NamedTuple, TypeVar

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError, StoreError
from natsfleet.router.jetstream.records import CONFLICTS, Record, RecordReader
from natsfleet.shared.config.site_servers import SERVERS_MAX
from natsfleet.shared.system.site_settings import Layer, Rollout, ServerReport
from natsfleet.shared.wire.edge import RECORDS_PREFIX, RECORDS_STREAM
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

STREAM: Final = "$EDGE_settings"
PREFIX: Final = f"{RECORDS_PREFIX}settings."
"""No grant lets a site use a subject below that of the records of sites."""
_ROLLOUT: Final = "rollout"

T = TypeVar("T")


class StoredRollout(NamedTuple):
    rollout: Rollout | None
    seq: int


def merge_reports(reports: Sequence[ServerReport]) -> list[ServerReport]:
    """Return the report of each server's latest connection, for one site. Among equals, the later one counts."""
    ordered = sorted(reports, key=lambda report: report.connected_s)
    latest = {report.name: report for report in ordered}
    # The servers of replaced devices may have had other names.
    return sorted(latest.values(), key=lambda report: report.connected_s)[-SERVERS_MAX:]


class SettingsStore:
    """Methods raise StoreError. A stream that does not exist reads as empty."""

    def __init__(self, client: JetStreamClient) -> None:
        self.client: Final = client
        self._reader = RecordReader(client, stream=STREAM, prefix=PREFIX)
        self._is_known = False

    async def _exists(self) -> bool:
        self._is_known = self._is_known or await self.client.find_stream(STREAM) is not None
        return self._is_known

    async def create(self) -> None:
        """Create the stream if it is missing, with as many replicas as the records of sites have."""
        if await self._exists():
            return
        if (records := await self.client.find_stream(RECORDS_STREAM)) is None:
            raise StoreError("the hub has no sites yet; add one with `natsfleet edge add`")
        config = {
            "name": STREAM,
            "description": "The settings of the edge sites. Change them with `natsfleet edge rollout`.",
            "subjects": [f"{PREFIX}>"],
            "storage": "file",
            "max_msgs_per_subject": 1,
            "allow_direct": True,
            "deny_delete": True,
            "num_replicas": records.config.get("num_replicas", 1),
        }
        try:
            await self.client.call(f"STREAM.CREATE.{STREAM}", config)
        except RejectedError as error:
            if error.err_code != ErrorCode.STREAM_NAME_IN_USE:
                raise StoreError(f"cannot create stream {STREAM}: {error}") from None

    async def read_rollout(self) -> StoredRollout:
        record = await self._read(_ROLLOUT)
        return StoredRollout(_decode(record, Rollout) if record.seq else None, record.seq)

    async def replace_rollout(self, rollout: Rollout, *, seq: int) -> bool:
        """Replace the record that has `seq`. Return False if someone else has changed it."""
        return await self._replace(_ROLLOUT, rollout, seq=seq)

    async def read_layers(self) -> dict[str, Layer]:
        layers = [_decode(record, Layer) async for record in self._read_all("layer.*")]
        return {layer.scope: layer for layer in layers}

    async def keep_layer(self, layer: Layer, *, rollout_seq: int) -> bool:
        """Store the outcome of the rollout whose record has this sequence. Return False if that has changed."""
        name = f"layer.{hashlib.sha256(layer.scope.encode()).hexdigest()[:32]}"
        seq = (await self._read(name)).seq
        return (await self._read(_ROLLOUT)).seq == rollout_seq and await self._replace(name, layer, seq=seq)

    async def read_reports(self, site: str) -> list[ServerReport]:
        return _decode_reports(await self._read(f"report.{site}"))

    async def read_all_reports(self) -> list[ServerReport]:
        return [report async for record in self._read_all("report.*") for report in _decode_reports(record)]

    async def add_reports(self, site: str, reports: Sequence[ServerReport]) -> None:
        """The servers of a site can be connected to different nodes, which share its record."""
        await self.create()
        name = f"report.{site}"
        while True:
            record = await self._read(name)
            if await self._replace(name, merge_reports([*_decode_reports(record), *reports]), seq=record.seq):
                return

    async def _read(self, name: str) -> Record:
        if not await self._exists():
            return Record(name, 0, b"")
        try:
            return await self._reader.read(name)
        except StoreError:
            self._is_known = False  # It may have been deleted.
            raise

    async def _read_all(self, pattern: str) -> AsyncGenerator[Record, None]:
        if await self._exists():
            async for record in self._reader.read_all(pattern):
                yield record

    async def _replace(self, name: str, value: object, *, seq: int) -> bool:
        payload = msgspec.json.encode(value)
        headers = b"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence:%d\r\n\r\n" % seq
        try:
            await self.client.publish(PREFIX + name, payload, headers=headers)
        except RejectedError as error:
            if error.err_code not in CONFLICTS:
                raise StoreError(f"cannot write to stream {STREAM}: {error}") from None
            # An attempt whose PubAck was lost may have succeeded.
            return (await self._read(name)).payload == payload
        return True


def _decode(record: Record, kind: type[T]) -> T:
    """Without one of these records, the hub would take settings away from sites. It changes nothing instead."""
    try:
        return decode_json(record.payload, kind)
    except InvalidJsonError as error:
        raise StoreError(f"the record {PREFIX}{record.name} of stream {STREAM} is not valid: {error}") from None


def _decode_reports(record: Record) -> list[ServerReport]:
    try:
        return decode_json(record.payload, list[ServerReport])
    except InvalidJsonError:
        return []  # The site's next connection replaces it.
