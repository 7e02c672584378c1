"""Reassembles requests in MessagePack that may exceed `max_payload`."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, TypeVar

import msgspec

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.backup.requests import Fragment
from natsfleet.shared.wire.jetstream_errors import ErrorCode

T = TypeVar("T")


def decode_packed(data: bytes | bytearray, kind: type[T]) -> T:
    """Decode MessagePack, or raise ApiError. The decoder skips an unknown field by recursion."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (ValueError, RecursionError) as error:
        raise ApiError(ErrorCode.BAD_REQUEST, f"invalid import request: {error}") from None


class _Incomplete(NamedTuple):
    args: tuple[str, ...]
    total: int
    data: bytearray


class FragmentBuffers:
    """Holds at most one incomplete message per account."""

    def __init__(self) -> None:
        self._incomplete: dict[str, _Incomplete] = {}

    def add(self, request: Request, *, check_size: Callable[[int], None]) -> bytes | bytearray | None:
        """Take the fragment in a request, and return the message once it is complete."""
        fragment = decode_packed(request.body, Fragment)
        check_size(fragment.total)
        if not fragment.offset and len(fragment.data) >= fragment.total:
            return fragment.data
        message = _Incomplete(request.args, fragment.total, bytearray())
        if fragment.offset:
            message = self._incomplete.pop(request.account.name, message)
        if (message.args, message.total, len(message.data)) != (request.args, fragment.total, fragment.offset):
            raise ApiError(ErrorCode.UNAVAILABLE, "earlier fragments of the request are missing; send it again")
        message.data.extend(fragment.data)
        if len(message.data) >= message.total:
            return message.data
        self._incomplete[request.account.name] = message
        return None
