"""The subjects that streams and consumers are reached by (reference: jetstream 1.3, 1.4, 3.5, 3.7, 4.2). Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Final, TypeAlias

from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.streams.staging import is_staged
from services.shared.engine.streams import ACK, DIRECT_GET, FLOW, GROUP_BITS, PUBLISH, PULL

API: Final = "$JS.API."
_DIGITS: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_HASH_BYTES: Final = 8
SUBJECT_BYTES_MAX: Final = 16 << 10
"""The longest subject in a configuration. A route accepts 64 KiB by default, and a client can publish to 4 KiB."""

Wanted: TypeAlias = tuple[int, str, str, int]
"""Account, subject, queue group or empty, tag."""


def short_hash(text: str) -> str:
    """How peers, accounts and streams are named where a name would be too long."""
    digest = hashlib.sha256(text.encode()).digest()[:_HASH_BYTES]
    return "".join(_DIGITS[byte % len(_DIGITS)] for byte in digest)


def is_too_long(subject: str) -> bool:
    """Whether a subject is over `SUBJECT_BYTES_MAX`."""
    return len(subject.encode(errors="replace")) > SUBJECT_BYTES_MAX


def api_prefixes(domain: str) -> tuple[str, ...]:
    """What requests begin with: the usual start, and that of the domain."""
    return (API, f"$JS.{domain}.API.") if domain else (API,)


def of_stream(account: Account, stream: Stream, *, domain: str) -> Iterator[Wanted]:
    """What a stream itself wants."""
    if is_staged(stream.config):
        return
    tag = stream.group << GROUP_BITS
    for subject in stream.config["subjects"]:
        yield account.number, subject, "", tag | PUBLISH
    if stream.config["allow_direct"]:
        for prefix in api_prefixes(domain):
            yield account.number, f"{prefix}DIRECT.GET.{stream.name}", "_sys_", tag | DIRECT_GET
            yield account.number, f"{prefix}DIRECT.GET.{stream.name}.>", "_sys_", tag | DIRECT_GET


def of_consumer(account: Account, stream: Stream, consumer: Consumer, *, domain: str) -> Iterator[Wanted]:
    """What one of its consumers wants."""
    tag = stream.group << GROUP_BITS
    name = f"{stream.name}.{consumer.name}"
    for prefix in api_prefixes(domain):
        yield account.number, f"{prefix}CONSUMER.MSG.NEXT.{name}", "", tag | PULL
    if consumer.config["ack_policy"] in ("all", "explicit"):
        yield account.number, f"$JS.ACK.{name}.>", "", tag | ACK
        yield account.number, f"$JS.ACK.{domain or '_'}.{short_hash(account.name)}.{name}.>", "", tag | ACK
    if consumer.config["flow_control"]:
        yield account.number, f"$JS.FC.{name}.>", "", tag | FLOW
