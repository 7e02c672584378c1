"""The errors of operations. They also raise RequestError, and ApiError for a response of JetStream."""

from __future__ import annotations

from natsfleet.shared.client.errors import CommandError


class InvalidError(CommandError):
    """The request itself is wrong."""


class NotFoundError(CommandError):
    """The message, key, object or consumer does not exist."""


class ConditionError(CommandError):
    """The revision is not the one that the request demands."""


class ConflictError(CommandError):
    """The settings or the state of the stream or consumer do not allow the request."""


class DamagedError(CommandError):
    """An object is incomplete, or differs from its digest."""


class UnavailableError(CommandError):
    """Nothing was changed, and a later attempt may succeed."""


class NoStreamError(NotFoundError):
    """Nothing was published, because JetStream knows no stream for the subject."""


class UnknownStreamError(UnavailableError):
    """Nothing was published, because the node knows no stream for the subject and cannot ask JetStream."""


class SilentStreamError(ConflictError):
    """Nothing was published, because the subject's stream would not acknowledge it."""


class IncompleteError(CommandError):
    """Only the first part of a change has taken effect."""
