"""The stream that has one record for each enrolled site. It is in the sites' account, so its backups include it."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final, NamedTuple

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError, StoreError, header, status
from natsfleet.router.jetstream.records import CONFLICTS, Record, RecordReader, is_current
from natsfleet.router.jetstream.stream_time import read_stream_time
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.edge import RECORDS_PREFIX, RECORDS_STREAM, find_name_error
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import SECOND_NS
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

REPLICAS: Final = 3
PROBE_TIMEOUT_S: Final = 2.0


class StoredSite(NamedTuple):
    """`record` is None if the site has none, or one that is not valid. `seq` is 0 only in the first case."""

    record: SiteRecord | None
    seq: int


def _decode(stored: Record) -> StoredSite:
    try:
        record = decode_json(stored.payload, SiteRecord)
    except InvalidJsonError:
        return StoredSite(None, stored.seq)
    return StoredSite(record if record.name == stored.name and not find_name_error(record.name) else None, stored.seq)


class SiteRecords:
    """Methods raise StoreError."""

    def __init__(self, client: JetStreamClient) -> None:
        self._client = client
        self._reader = RecordReader(client, stream=RECORDS_STREAM, prefix=RECORDS_PREFIX)

    async def exists(self) -> bool:
        return await self._client.find_stream(RECORDS_STREAM) is not None

    async def create(self, *, replicas_min: int) -> None:
        """Create the stream with as many replicas as JetStream can place."""
        config = {
            "name": RECORDS_STREAM,
            "description": "The enrolled edge sites. Change them with `natsfleet edge`.",
            "subjects": [f"{RECORDS_PREFIX}*"],
            "storage": "file",
            "max_msgs_per_subject": 1,
            "allow_direct": True,
            "deny_delete": True,
        }
        for replicas in range(REPLICAS, replicas_min - 1, -1):
            try:
                await self._client.call(f"STREAM.CREATE.{RECORDS_STREAM}", config | {"num_replicas": replicas})
            except RejectedError as error:
                is_too_many = error.err_code in (ErrorCode.NO_SUITABLE_PEERS, ErrorCode.REPLICAS_NEED_CLUSTER)
                if is_too_many and replicas > replicas_min:
                    continue
                if error.err_code != ErrorCode.STREAM_NAME_IN_USE:
                    raise StoreError(f"cannot create stream {RECORDS_STREAM}: {error}") from None
            return

    async def read_time_s(self) -> int:
        """Return the time for a record. One router writes it and another judges it, so neither uses its own clock."""
        now = await read_stream_time(self._client, RECORDS_STREAM)
        return now.time_ns // SECOND_NS

    async def read(self, name: str) -> StoredSite:
        return _decode(await self._reader.read(name))

    async def read_all(self, *, after: int = 0) -> AsyncGenerator[StoredSite, None]:
        async for stored in self._reader.read_all("*", after=after):
            yield _decode(stored)

    async def read_version(self) -> bytes | None:
        """Return a value that differs after any write or restore, or None if the stream does not answer."""
        request = msgspec.json.encode({"last_by_subj": f"{RECORDS_PREFIX}*"})
        subject = f"{self._client.prefix}DIRECT.GET.{RECORDS_STREAM}"
        found = await self._client.request(subject, request, timeout_s=PROBE_TIMEOUT_S)
        if not found or not is_current(found) or status(found[0]) not in (b"", b"404"):
            return None
        return header(found[0], b"Nats-Sequence") + header(found[0], b"Nats-Time-Stamp")

    async def replace(self, record: SiteRecord, *, seq: int) -> bool:
        """Replace the record that has `seq`. Return False if someone else has changed it."""
        headers = b"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence:%d\r\n\r\n" % seq
        try:
            await self._client.publish(RECORDS_PREFIX + record.name, msgspec.json.encode(record), headers=headers)
        except RejectedError as error:
            if error.err_code not in CONFLICTS:
                raise
            # An attempt whose PubAck was lost may have succeeded.
            return (await self.read(record.name)).record == record
        return True
