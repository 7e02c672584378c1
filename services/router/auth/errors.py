"""Errors raised before credentials are checked."""

from __future__ import annotations


class AuthError(ValueError):
    """Base class for CONNECT parsing and auth configuration errors."""


class MalformedConnectError(AuthError):
    """CONNECT is not a JSON object or has a mistyped field.

    The error is logged and the connection closed without -ERR.
    """


class AuthConfigError(AuthError):
    """Authentication options conflict, so the server cannot start. The message is shown to the operator."""
