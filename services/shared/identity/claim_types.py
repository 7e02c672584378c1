"""Types of the claims that a login may not read, such as `jti` or the template of another signing key.

nats-server rejects a token with any mistyped claim, and the servers of a mixed cluster must agree on who may connect.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta, Struct

from natsfleet.shared.identity.errors import ClaimsError

_Int: TypeAlias = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)] | None
_Text: TypeAlias = str | None
_Texts: TypeAlias = list[_Text] | None
_Flag: TypeAlias = bool | None


class _Subjects(Struct):
    allow: _Texts = None
    deny: _Texts = None


class _Responses(Struct):
    max: _Int = None
    ttl: _Int = None


class _TimeRange(Struct):
    start: _Text = None
    end: _Text = None


class _UserLimits(Struct):
    pub: _Subjects | None = None
    sub: _Subjects | None = None
    resp: _Responses | None = None
    src: list[_Text] | str | None = None
    times: list[_TimeRange | None] | None = None
    times_location: _Text = None
    subs: _Int = None
    data: _Int = None
    payload: _Int = None
    bearer_token: _Flag = None
    proxy_required: _Flag = None
    allowed_connection_types: _Texts = None


class _Scope(Struct):
    role: _Text = None
    description: _Text = None
    template: _UserLimits | None = None


class _JetStreamLimits(Struct):
    mem_storage: _Int = None
    disk_storage: _Int = None
    streams: _Int = None
    consumer: _Int = None
    max_ack_pending: _Int = None
    mem_max_stream_bytes: _Int = None
    disk_max_stream_bytes: _Int = None
    max_bytes_required: _Flag = None


class _AccountLimits(_JetStreamLimits):
    data: _Int = None
    wildcards: _Flag = None
    tiered_limits: dict[str, _JetStreamLimits | None] | None = None


class _ImportOrExport(Struct):
    name: _Text = None
    advertise: _Flag = None
    share: _Flag = None


class _Tagged(Struct):
    tags: _Texts = None


class _Account(_Tagged):
    limits: _AccountLimits | None = None
    signing_keys: list[_Scope | str] | None = None
    imports: list[_ImportOrExport] | None = None
    exports: list[_ImportOrExport] | None = None


class _TopLevel(Struct):
    aud: _Text = None
    jti: _Text = None


_BY_KIND: Final[Mapping[str, type[Struct]]] = {"account": _Account, "user": _UserLimits}


def check_claim_types(payload: Mapping[str, object], nats: Mapping[str, object], *, kind: str) -> None:
    """Raise ClaimsError if a claim of a token of this `kind` has the wrong type."""
    try:
        msgspec.convert(payload, _TopLevel)
        msgspec.convert(nats, _BY_KIND.get(kind, _Tagged))
    except msgspec.ValidationError as error:
        raise ClaimsError(f"claim has the wrong type: {error}") from None
