"""Node identity generation."""

from natsfleet.shared.identity.nkeys import KeyKind, decode_public, public_key
from natsfleet.shared.process.node_identity import make_identity


def test_key_kinds() -> None:
    identity = make_identity(server_name="n1")
    assert decode_public(identity.server_id, KeyKind.SERVER)
    assert decode_public(identity.xkey, KeyKind.CURVE)
    assert identity.server_name == "n1"


def test_seeds_match_public_keys() -> None:
    identity = make_identity(server_name="")
    assert public_key(identity.seed) == identity.server_id
    assert public_key(identity.xkey_seed) == identity.xkey


def test_server_name_defaults_to_id() -> None:
    identity = make_identity(server_name="")
    assert identity.server_name == identity.server_id
    assert identity != make_identity(server_name="")
