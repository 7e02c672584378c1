"""Redaction of secrets in traced CONNECT lines."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.router.auth.connect_trace import redact_connect


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ('{"PASS":"p","Sig":"s"}', '{"PASS":"[REDACTED]","Sig":"[REDACTED]"}'),
        ('{"pass":"a\\"b","lang":"l"}', '{"pass":"[REDACTED]","lang":"l"}'),
        ('{"p\\u0061ss":"p"}', '{"p\\u0061ss":"[REDACTED]"}'),
        ('{"sig":"a,b}","name":"n"}', '{"sig":"[REDACTED]","name":"n"}'),
        ('{"name":"\\"pass\\":\\"inner\\"","pass":"p"}', '{"name":"\\"pass\\":\\"inner\\"","pass":"[REDACTED]"}'),
        ('{"a":["pass","b"],"pass":["x"],"z":1}', '{"a":["pass","b"],"pass":[REDACTED]'),
        ('{"user":"root", "pass":"secret', '{"user":"root", "pass[REDACTED]'),
        ('{"user":"root", pass:secret}', '{"user":"root", pass[REDACTED]'),
        ('{"user":"r", "p\\u0061ss":"secret', '{"user":"r", "p\\u[REDACTED]'),
        ("[1,", "[1,"),
    ],
)
def test_secrets_are_redacted(text: str, output: str) -> None:
    assert redact_connect(text.encode()) == output


_NAMES = st.sampled_from(["pass", "PASS", "auth_token", "sig", "nkey", "proxy_sig", "name", "user", "x"])
_TEXTS = st.text(alphabet='ab"\\{}[],: \u00e9')
_VALUES = st.recursive(
    _TEXTS | st.integers() | st.booleans() | st.none(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_NAMES, inner, max_size=3),
    max_leaves=8,
)


@given(st.dictionaries(_NAMES, _VALUES), st.booleans())
def test_other_fields_are_preserved(fields: dict[str, object], ascii_only: bool) -> None:
    text = json.dumps(fields, ensure_ascii=ascii_only)
    output = redact_connect(text.encode())
    if output.endswith("}"):
        try:
            parsed = json.loads(output.replace(":[REDACTED]", ":0").replace(": [REDACTED]", ": 0"))
        except ValueError:
            return  # truncated at a non-scalar secret
        for name, value in fields.items():
            if name in ("name", "user", "x") and not isinstance(value, dict | list):
                assert parsed[name] == value


@given(st.dictionaries(_NAMES, st.just("s3cr3t"), min_size=1), st.integers(min_value=0))
def test_truncated_input_leaks_no_secret(fields: dict[str, str], length: int) -> None:
    secret = {name: value for name, value in fields.items() if name not in ("name", "user", "x")}
    text = json.dumps(secret)
    assert "s3cr3t" not in redact_connect(text[: length % (len(text) + 1)].encode())
