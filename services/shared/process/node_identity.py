"""Generates a node's server ID, curve key and monitoring token at each start."""

from __future__ import annotations

import os

from natsfleet.shared.identity.nkeys import RAW_BYTES, KeyKind, generate, public_key
from natsfleet.shared.process.role_plan import Identity


def make_identity(*, server_name: str) -> Identity:
    """Generate an identity. The server name defaults to the ID. The first call loads libsodium."""
    seed = generate(KeyKind.SERVER, entropy=os.urandom(RAW_BYTES))
    xkey_seed = generate(KeyKind.CURVE, entropy=os.urandom(RAW_BYTES))
    server_id = public_key(seed)
    return Identity(
        server_id=server_id,
        server_name=server_name or server_id,
        xkey=public_key(xkey_seed),
        seed=seed,
        xkey_seed=xkey_seed,
        monitor_token=os.urandom(24).hex(),
    )
