"""Why a request about streams is refused: numbers and texts that clients know (reference: jetstream 8.5)."""

from __future__ import annotations

from typing import Any, Final

from services.shared.wire.jetstream_errors import ErrorCode

_DEFAULTS: Final = {int(error): (error.status, error.description) for error in ErrorCode}


class Refusal(Exception):
    """A request is refused. `description` replaces the usual text of the number, or is the whole of it."""

    is_error = True
    """Whether it counts among the errors of the account: what a store finds does not."""

    def __init__(self, err_code: int, description: str = "", *, code: int = 0) -> None:
        usual_code, usual_text = _DEFAULTS.get(err_code, (500, ""))
        self.code = code or usual_code
        self.err_code = int(err_code)
        self.description = description or usual_text
        super().__init__(self.description)

    def members(self) -> dict[str, Any]:
        """The `error` object of an answer."""
        return {"code": self.code, "err_code": self.err_code, "description": self.description}


def invalid_json(text: str) -> Refusal:
    """The body cannot be read."""
    return Refusal(ErrorCode.INVALID_JSON, f"invalid JSON: {text}")


def invalid_stream(text: str) -> Refusal:
    """The configuration of a stream is none."""
    return Refusal(ErrorCode.STREAM_CONFIG_INVALID, text)


def not_built(what: str) -> Refusal:
    """Something that nats-server can and we cannot yet."""
    return Refusal(ErrorCode.STREAM_CONFIG_INVALID, f"{what} is not supported yet")
