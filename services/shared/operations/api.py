"""Sends the JetStream requests of operations. None is repeated: the user decides that."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.client.user_client import UserClient
from natsfleet.shared.net.jetstream import Reply
from natsfleet.shared.operations.errors import UnavailableError
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo

T = TypeVar("T")

TIMEOUT_S: Final = 10.0
"""Longer than a request waits for a new leader."""
_UNDECIDED: Final = (ErrorCode.UNAVAILABLE, 10158)
"""After these errors a change may still take effect. The second says that a message with the same ID is on its way."""


def build_change_error(error: ErrorInfo) -> ApiError | RequestError:
    """Return the exception for the error response to a publish or another change."""
    if error.err_code in _UNDECIDED:
        return RequestError(error.description)
    return ApiError(error.description, error.err_code, rejection=error)


class Changes(JetStream):
    """For requests that change something."""

    def __init__(self, client: UserClient) -> None:
        super().__init__(client, side="server")

    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        return read(await self.client.request(subject, payload, headers=headers, timeout_s=TIMEOUT_S))

    def _build_rejection(self, error: ErrorInfo, *, endpoint: str) -> Exception:
        return build_change_error(error)


class Lookups(Changes):
    """For requests that leave nothing behind if they get no answer."""

    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        try:
            return await super()._exchange(subject, payload, headers=headers, read=read)
        except RequestError as error:
            if not error.is_transient:
                raise
            raise UnavailableError(f"JetStream did not answer {subject.removeprefix(self.prefix)}: {error}") from error
