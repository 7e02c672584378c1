"""Errors as the problems of RFC 9457."""

from __future__ import annotations

from enum import Enum
from typing import Final, Literal, TypeAlias

import msgspec

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.client.subscriptions import SlowReaderError
from natsfleet.shared.client.user_client import DeniedError, LimitedError, RefusedError, TooLargeError
from natsfleet.shared.operations import errors
from natsfleet.shared.system.causes import is_unreadable
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.lines import printable

PROBLEM_MEDIA_TYPE: Final = "application/problem+json"
PROBLEM_FIELD: Final = b"Content-Type: application/problem+json\r\n"
TYPE_PREFIX: Final = "urn:natsfleet:problem:"
_RETRY_FIELD: Final = b"Retry-After: 1\r\n"
_CHALLENGE_FIELDS: Final = (
    b'WWW-Authenticate: Bearer realm="natsfleet"\r\nWWW-Authenticate: Basic realm="natsfleet", charset="UTF-8"\r\n'
)

Effect: TypeAlias = Literal["failed", "unknown", "partial"]


class ProblemType(Enum):
    """The status and the title of each type. Its name in `type` is that of the member, as in `not-found`."""

    INVALID = (400, "The request is invalid")
    UNAUTHENTICATED = (401, "The login has failed")
    DENIED = (403, "The request is not allowed")
    NOT_FOUND = (404, "There is no such thing")
    NO_RESPONDERS = (404, "No service listens on the subject")
    METHOD_NOT_ALLOWED = (405, "The path does not take this method")
    CONFLICT = (409, "The settings or the state of the target do not allow the request")
    INCOMPLETE = (409, "Only the first part of the change has taken effect")
    CONDITION_FAILED = (412, "The revision is not the expected one")
    TOO_LARGE = (413, "The message is too large")
    RANGE_NOT_SATISFIABLE = (416, "The range is beyond the end of the object")
    SERVICE_REFUSED = (422, "The service has refused the request")
    LIMITED = (429, "The user has reached a limit")
    TOO_SLOW = (429, "Messages arrive faster than the caller reads them")
    HEADERS_TOO_LARGE = (431, "The headers are too large")
    INTERNAL_ERROR = (500, "The server has a bug")
    SERVICE_FAILED = (502, "The service has failed")
    DAMAGED = (502, "The object is incomplete, or differs from its digest")
    UNAVAILABLE = (503, "Nothing was changed, and a later attempt may succeed")
    OUTCOME_UNKNOWN = (504, "There was no answer, and the request may still take effect")
    STORAGE_FULL = (507, "The stream or the account cannot store more")

    def __init__(self, status: int, title: str) -> None:
        self.status = status
        self.title = title

    @property
    def slug(self) -> str:
        return self.name.lower().replace("_", "-")

    @property
    def effect(self) -> Effect:
        if self in (ProblemType.OUTCOME_UNKNOWN, ProblemType.INTERNAL_ERROR, ProblemType.SERVICE_FAILED):
            return "unknown"
        return "partial" if self is ProblemType.INCOMPLETE else "failed"


class ProblemDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An error. Unless its `outcome` is `failed`, the request may have changed something.

    `err_code` is that of JetStream. `service_code` and `reply` are the error code and the reply of a service.
    """

    type: str
    title: str
    status: int
    detail: str
    outcome: Effect
    err_code: int = 0
    service_code: str = ""
    reply: str = ""


class Problem(Exception):
    """Ends a request. `fields` are further header lines of the response."""

    def __init__(
        self,
        kind: ProblemType,
        detail: str,
        *,
        fields: bytes = b"",
        err_code: int = 0,
        service_code: str = "",
        reply: str = "",
    ) -> None:
        super().__init__(detail)
        self.status = kind.status
        self.fields = fields
        if kind is ProblemType.UNAUTHENTICATED:
            self.fields += _CHALLENGE_FIELDS
        elif kind in (ProblemType.LIMITED, ProblemType.UNAVAILABLE):
            self.fields += _RETRY_FIELD
        self._details = ProblemDetails(
            type=TYPE_PREFIX + kind.slug,
            title=kind.title,
            status=kind.status,
            detail=printable(detail),
            outcome=kind.effect,
            err_code=err_code,
            service_code=printable(service_code),
            reply=reply,
        )

    def encode(self) -> bytes:
        return msgspec.json.encode(self._details)


_BY_ERROR: Final[dict[type[CommandError], ProblemType]] = {
    DeniedError: ProblemType.DENIED,
    LimitedError: ProblemType.LIMITED,
    TooLargeError: ProblemType.TOO_LARGE,
    RefusedError: ProblemType.INVALID,
    SlowReaderError: ProblemType.TOO_SLOW,
    errors.InvalidError: ProblemType.INVALID,
    errors.NotFoundError: ProblemType.NOT_FOUND,
    errors.ConditionError: ProblemType.CONDITION_FAILED,
    errors.ConflictError: ProblemType.CONFLICT,
    errors.DamagedError: ProblemType.DAMAGED,
    errors.UnavailableError: ProblemType.UNAVAILABLE,
    errors.NoStreamError: ProblemType.NOT_FOUND,
    errors.UnknownStreamError: ProblemType.UNAVAILABLE,
    errors.SilentStreamError: ProblemType.CONFLICT,
    errors.IncompleteError: ProblemType.INCOMPLETE,
}
_BY_ERR_CODE: Final[dict[int, ProblemType]] = {
    ErrorCode.MESSAGE_TOO_LARGE: ProblemType.TOO_LARGE,
    ErrorCode.HEADERS_TOO_LARGE: ProblemType.TOO_LARGE,
    ErrorCode.STORE_FAILED: ProblemType.STORAGE_FULL,
    ErrorCode.ACCOUNT_LIMITS_EXCEEDED: ProblemType.STORAGE_FULL,
    ErrorCode.NOT_ENABLED_FOR_ACCOUNT: ProblemType.DENIED,
    ErrorCode.MAX_CONSUMERS_REACHED: ProblemType.LIMITED,
    ErrorCode.ROLLUP_FAILED: ProblemType.INVALID,
    ErrorCode.WRONG_LAST_MSG_ID: ProblemType.CONDITION_FAILED,
    ErrorCode.STREAM_SEALED: ProblemType.CONFLICT,
    ErrorCode.WRONG_EXPECTED_STREAM: ProblemType.CONFLICT,
}
_BY_CODE: Final = {
    400: ProblemType.INVALID,
    403: ProblemType.DENIED,
    404: ProblemType.NOT_FOUND,
    409: ProblemType.CONFLICT,
    412: ProblemType.INVALID,
    429: ProblemType.LIMITED,
}


def to_problem(error: CommandError) -> Problem:
    """An error of an unknown kind is not taken for a failure."""
    if (kind := _BY_ERROR.get(type(error))) is not None:
        return Problem(kind, str(error))
    if isinstance(error, ApiError) and error.rejection is not None:
        kind = _BY_ERR_CODE.get(error.err_code) or _BY_CODE.get(error.rejection.code, ProblemType.UNAVAILABLE)
        if is_unreadable(error.err_code, error.rejection.description):
            kind = ProblemType.UNAVAILABLE
        return Problem(kind, str(error), err_code=error.err_code)
    if isinstance(error, RequestError) and not error.may_have_arrived:
        return Problem(ProblemType.UNAVAILABLE, str(error))
    return Problem(ProblemType.OUTCOME_UNKNOWN, str(error))
