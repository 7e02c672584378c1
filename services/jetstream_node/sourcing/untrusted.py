"""Checks the fields of an origin's responses. A copy stores some of them, and shows others to its clients."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.copy_requests import parse_identity
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo

IDENTITY_CHARS_MAX: Final = 64
"""A source adds the identity to the headers of every message."""
DESCRIPTION_CHARS_MAX: Final = 512
_IDENTITY: Final = re.compile(rf"[!-~]{{0,{IDENTITY_CHARS_MAX}}}")
_STATUSES: Final = range(1000)
_ERROR_CODES: Final = range(1 << 16)
"""Clients decode an error code as 16 bits, and fail to decode a list of streams that has a larger one."""


def build_setup_error(description: str, *, is_mirror: bool) -> ApiError:
    """Build the error for a response that a mirror or source cannot use."""
    return ApiError(ErrorCode.MIRROR_SETUP_FAILED if is_mirror else ErrorCode.SOURCE_SETUP_FAILED, description)


def read_identity(headers: bytes, *, is_mirror: bool) -> str:
    """Return the identity in a response, which is empty if it has none. Raise ApiError if it is invalid."""
    identity = parse_identity(headers) or ""
    if not _IDENTITY.fullmatch(identity):
        rule = f"it must have at most {IDENTITY_CHARS_MAX} printable ASCII characters and no space"
        raise build_setup_error(f"the origin has sent an invalid stream identity: {rule}", is_mirror=is_mirror)
    return identity


def read_error(error: ErrorInfo, *, is_mirror: bool) -> ApiError:
    """Return an origin's error in a form that every client can decode and print."""
    shortened = error.description[:DESCRIPTION_CHARS_MAX]
    description = "".join(each if each.isprintable() else "\ufffd" for each in shortened)
    if error.code not in _STATUSES or error.err_code not in _ERROR_CODES:
        return build_setup_error(f"the origin has sent an invalid error code: {description}", is_mirror=is_mirror)
    return ApiError(error.err_code, description, code=error.code)
