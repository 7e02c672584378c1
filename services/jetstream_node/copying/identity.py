"""Tells a stream from another one of its name that was there before (reference: jetstream 5.2, 5.4). Pure.

Who gathers from a stream says which one it knows. If that is gone it is refused, learns the identity of the new one, and
begins there from the start.
"""

from __future__ import annotations

import re
from typing import Final

from services.jetstream_node.accounts import Stream
from services.jetstream_node.configs import Config
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.subjects import short_hash
from services.shared.wire.jetstream_errors import ErrorCode

UNKNOWN: Final = "unknown"
"""No stream has it."""
_HEADER: Final = "Nats-Stream-Identity"
_KNOWN: Final = re.compile(rb"(?im)^nats-stream-identity: *([^\r\n]*?) *\r?$")


def identity(stream: Stream) -> str:
    """The identity of a stream."""
    return short_hash(stream.created)


def check_identity(stream: Stream, config: Config, headers: bytes) -> None:
    """Raises Refusal where the copy that wants this consumer knows another stream."""
    known = _KNOWN.search(headers) if config["direct"] or config["sourcing"] else None
    if known is not None and known[1] and known[1].decode(errors="replace") != identity(stream):
        raise Refusal(ErrorCode.STREAM_IDENTITY_MISMATCH, f"consumer's stream identity does not match: {identity(stream)}")


def asked_identity(known: str) -> bytes:
    """The header block of a request for a consumer that copies a stream."""
    return f"NATS/1.0\r\n{_HEADER}: {known or UNKNOWN}\r\n\r\n".encode()


def told_identity(stream: Stream) -> bytes:
    """The header block of an answer to a server that copies a stream."""
    return asked_identity(identity(stream))


def learnt_identity(refusal: Refusal) -> str:
    """What a refusal says of the stream that is there now; empty where it is about something else."""
    return refusal.description.rpartition(" ")[2] if refusal.err_code == ErrorCode.STREAM_IDENTITY_MISMATCH else ""
