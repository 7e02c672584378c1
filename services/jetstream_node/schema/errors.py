"""JetStream API errors, with the codes and descriptions of nats-server."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.telemetry.boundary import DESCRIPTION, report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo

_DEFAULTS: Final = {int(error): (error.status, error.description) for error in ErrorCode}


class ApiError(Exception):
    """A JetStream API error. `description` overrides the default text of `err_code`."""

    is_error = True
    """Whether the error counts in the account's API statistics. A message deletion that fails in the store does not."""

    def __init__(self, err_code: int, description: str = "", *, code: int = 0) -> None:
        default_code, default_text = _DEFAULTS.get(err_code, (500, ""))
        self.code = code or default_code
        self.err_code = int(err_code)
        self.description = description or default_text
        super().__init__(self.description)

    @property
    def info(self) -> ErrorInfo:
        """The `error` object of a response."""
        return ErrorInfo(self.code, self.err_code, self.description)


def invalid_json(text: str) -> ApiError:
    """Build the error for a request body that cannot be decoded."""
    return ApiError(ErrorCode.INVALID_JSON, f"invalid JSON: {text}")


def invalid_stream(text: str) -> ApiError:
    """Build the error for an invalid stream configuration."""
    return ApiError(ErrorCode.STREAM_CONFIG_INVALID, text)


def unavailable(outcome: str) -> ApiError:
    """Build the error for a request that has changed something, or may have, before a group lost its leader."""
    return ApiError(ErrorCode.UNAVAILABLE, f"{ErrorCode.UNAVAILABLE.description}: {outcome}")


def as_api_error(error: Exception, log: Logger, unit: str) -> ApiError:
    """Return an ApiError unchanged. Report any other exception as an internal error in `unit`, and describe it as one."""
    if isinstance(error, ApiError):
        return error
    report_internal_error(log, unit, error)
    return ApiError(ErrorCode.STREAM_GENERAL_ERROR, DESCRIPTION)
