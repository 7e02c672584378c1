"""Errors for invalid keys, certificates and JWTs."""

from __future__ import annotations

from typing import Final

SUPERSEDED: Final = "a more recently issued JWT is stored"
"""The reason for which a resolver refuses an older JWT. `natsfleet restore` recognizes it."""


class IdentityError(ValueError):
    """Base class of identity errors."""


class NkeyError(IdentityError):
    """An invalid nkey or seed. The message never includes a seed."""


class NameSyntaxError(IdentityError):
    """A string is not a valid RFC 4514 distinguished name."""


class CertificateError(IdentityError):
    """A peer certificate cannot be parsed."""


class ClaimsError(IdentityError):
    """A JWT is malformed, has a bad signature or has invalid claims. The message never includes the token."""


class ClaimsRuleError(ClaimsError):
    """A JWT is well-formed, but its claims break a validation rule."""
