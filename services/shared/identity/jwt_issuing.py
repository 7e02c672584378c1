"""Issues NATS JWTs."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping

from services.shared.identity.jwt_signatures import sign_payload
from services.shared.identity.nkeys import public_key


def issue_jwt(claims: Mapping[str, object], *, seed: str) -> str:
    """Sign `claims` with an nkey seed, adding `iss` and a `jti` derived from the content.

    Raise NkeyError if the seed cannot sign.
    """
    payload = {**claims, "iss": public_key(seed)}
    token_id = base64.b32encode(hashlib.sha256(_encode(payload)).digest()).decode().rstrip("=")
    return sign_payload(_encode({"jti": token_id, **payload}), seed=seed)


def _encode(payload: Mapping[str, object]) -> bytes:
    return json.dumps(payload, separators=(",", ":")).encode()
