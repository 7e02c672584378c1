"""The resolver rejects an invalid account JWT with the message of the NATS JWT library."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.auth.claims.table import XKEY, exports, imports, limits
from tests.conformance.auth.claims.tenant import OPERATOR, SYSTEM, Row, Tenant
from tests.conftest import Dial, StartServer
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import full_resolver_config, user_jwt

CONFIG = full_resolver_config(OPERATOR, SYSTEM)
LATENCY = {"sampling": 5, "results": "r"}
INVALID = {
    "subject cannot be empty": exports("stream", ""),
    'subject "a b" cannot have spaces': exports("stream", "a b"),
    'subject "a." cannot start or end with a `.`': imports("stream", "a."),
    'subject "a..b" cannot contain consecutive `.`': {"mappings": {"a..b": [{"subject": "c"}]}},
    "the account contains more exports than allowed by the operator": limits(exports=0) | exports("stream", "a"),
    "the account contains more imports than allowed by the operator": limits(imports=0) | imports("stream", "a"),
    "the account contains wildcard exports that are not allowed by the operator": limits(exports=1, wildcards=False)
    | exports("stream", ">"),
    'stream export subject "a.*" already exports "a.b"': {
        "exports": [{"type": "stream", "subject": subject} for subject in ("a.b", "a.*")]
    },
    'invalid response type for service: "Foo"': exports("service", "a", response_type="Foo"),
    'invalid response type for stream: "Stream"': exports("stream", "a", response_type="Stream"),
    "AllowTrace only valid for service export": exports("stream", "a", allow_trace=True),
    "latency tracking only permitted for services": exports("stream", "a", service_latency=LATENCY),
    "sampling percentage needs to be between 1-100": exports(
        "service", "a", service_latency=LATENCY | {"sampling": 101}
    ),
    "results subject can not contain wildcards": exports("service", "a", service_latency=LATENCY | {"results": "*"}),
    "negative response threshold is invalid": exports("service", "a", response_threshold=-1),
    "response threshold only valid for services": exports("stream", "a", response_threshold=1),
    "Account Token Position can only be used with wildcard subjects: a": exports(
        "stream", "a", account_token_position=1
    ),
    "Account Token Position 3 exceeds length of subject 'a.*'": exports("stream", "a.*", account_token_position=3),
    "Account Token Position 1 matches 'a' but must match a * in: a.*": exports(
        "stream", "a.*", account_token_position=1
    ),
    "AllowTrace only valid for stream import": imports("service", "a", allow_trace=True),
    "account to import from is not specified": imports("stream", "a", account=""),
    "Local Subject replaces To": imports("stream", "a", to="b", local_subject="c"),
    "both, renaming subject and subject, need to end or not end in >": imports("stream", "a.>", local_subject="b"),
    "subject does not contain enough * or reference wildcards $[0-9]": imports("stream", "a.*", local_subject="b"),
    'sharing information (for latency tracking) is only valid for services: "a"': imports("stream", "a", share=True),
    'overlapping subject namespace for "a.*" and "a.b" in same account "@EXPORTER"': {
        "imports": [{"type": "service", "subject": subject} for subject in ("a.b", "a.*")]
    },
    'import "a" contains an invalid activation token': imports("stream", "a", token="x"),
    'activation token doesn\'t match account for import "a"': imports("stream", "a", token={"by": "SIGNER"}),
    'activation token doesn\'t match account it is being included in, "a"': imports(
        "stream", "a", token={"top": {"sub": "@SIGNER"}}
    ),
    "mismatch between token import type service and type of import stream": imports(
        "stream", "a", token={"kind": "service"}
    ),
    'activation token import subject "b" doesn\'t match import "a"': imports("stream", "a", token={"subject": "b"}),
    'Tiered JetStream Limits can not contain a blank "" tier name': limits(tiered_limits={"": {}}),
    'Permission Subject "a q" is not allowed to contain queue': {"default_permissions": {"pub": {"deny": ["a q"]}}},
    'Permission Subject "a q r" contains too many spaces': {"default_permissions": {"sub": {"deny": ["a q r"]}}},
    'Mapping "a" exceeds 100% among all of it\'s weighted to mappings': {"mappings": {"a": [{"subject": "b"}] * 2}},
    "External authorization cannot have accounts without users specified": {
        "authorization": {"allowed_accounts": ["*"]}
    },
    'AuthUser "x" is not a valid user public key': {"authorization": {"auth_users": ["x"], "xkey": XKEY}},
    'XKey "x" is not a valid public xkey': {"authorization": {"xkey": "x"}},
    "the account Trace.Destination subject cannot be empty": {"trace": {}},
    'the account Trace.Destination subject "a.*" is not a valid publish subject': {"trace": {"dest": "a.*"}},
    "the account Trace.Sampling value '101' is not valid, should be in the range [1..100]": {
        "trace": {"dest": "a", "sampling": 101}
    },
    '"x" is not a valid account signing key': {"signing_keys": ["x"]},
    "Description is too long": {"description": "x" * 8193},
    "error parsing info url: no hostname or scheme": {"info_url": "example"},
    'unknown cluster traffic option: "x"': {"cluster_traffic": "x"},
}


@pytest.mark.parametrize(("message", "claims"), INVALID.items(), ids=list(INVALID))
async def test_push_is_rejected(shared_server: StartServer, dial: Dial, message: str, claims: dict[str, Any]) -> None:
    tenant, client = Tenant(Row(message, probe=None, expected=None, account=claims)), await dial(shared_server(CONFIG))
    user = tenant.keys["USER"]
    await client.connect(jwt=user_jwt(user, SYSTEM), sig=user.sign(client.info["nonce"]))
    system = await JetStreamClient(client).open()
    response = await system.request("$SYS.REQ.CLAIMS.UPDATE", tenant.account_jwts()[tenant.keys["ACCOUNT"]].encode())
    description = response.json()["error"]["description"]
    assert description.startswith(f"jwt validation failed - validation errors: [{tenant.fill(message)}")
