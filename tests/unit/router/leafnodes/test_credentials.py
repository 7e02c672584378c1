"""Credentials for solicited leafnode connections."""

from __future__ import annotations

import base64

import pytest

from natsfleet.router.leafnodes.credentials import (
    MalformedCredentialsError,
    Secret,
    build_credentials,
    parse_credentials,
)
from natsfleet.router.leafnodes.protocol import ConnectCredentials
from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.identity.nkeys import KeyKind, generate, public_key, verify

SEED = generate(KeyKind.USER, entropy=bytes(range(32)))
FILE = f"""-----BEGIN NATS USER JWT-----
eyJ0.eyJq.c2ln
------END NATS USER JWT------

************************* IMPORTANT *************************
-----BEGIN USER NKEY SEED-----
{SEED}
------END USER NKEY SEED------
"""


def test_url_password_or_token() -> None:
    assert build_credentials(parse_leaf_url("nats://u:p@h"), None, nonce="n") == ConnectCredentials(
        user="u", password="p"
    )
    assert build_credentials(parse_leaf_url("nats://t@h"), None, nonce="n") == ConnectCredentials(
        user="t", auth_token="t"
    )
    assert build_credentials(parse_leaf_url("h:1"), None, nonce="n") == ConnectCredentials()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", " \t\r\n"])
def test_creds_file_yields_jwt_and_signature(line_end: str, encoding: str) -> None:
    secret = parse_credentials(FILE.replace("\n", line_end).encode(encoding), path="f")
    assert secret == Secret(seed=SEED, jwt="eyJ0.eyJq.c2ln")
    credentials = build_credentials(parse_leaf_url("h"), secret, nonce="challenge")
    signature = base64.urlsafe_b64decode(credentials.sig + "==")
    assert verify(public_key(SEED), message=b"challenge", signature=signature)
    assert (credentials.jwt, credentials.nkey) == ("eyJ0.eyJq.c2ln", "")


def test_seed_without_jwt_sends_nkey() -> None:
    credentials = build_credentials(parse_leaf_url("h"), Secret(seed=SEED), nonce="challenge")
    assert credentials.nkey == public_key(SEED) and not credentials.jwt


@pytest.mark.parametrize("text", ["", "eyJ0.eyJq.c2ln", FILE.partition("***")[0], FILE.replace(SEED, "eyJ0")])
def test_malformed_creds_error_hides_contents(text: str) -> None:
    with pytest.raises(MalformedCredentialsError) as raised:
        parse_credentials(text.encode(), path="some/file")
    assert 'LeafNode Remote Credentials file "some/file"' in str(raised.value) and "eyJ" not in str(raised.value)
