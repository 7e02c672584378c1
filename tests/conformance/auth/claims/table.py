"""Every claim of operator, account, user and activation JWTs, with its observable effect."""

from __future__ import annotations

import time
from typing import Any

from tests.conformance.auth.claims import probes as p
from tests.conformance.auth.claims.probes import OK, account_info, imported, jetstream, requested, script
from tests.conformance.auth.claims.tenant import Row

NOW = int(time.time())
DAY = 86_400
PAST, FUTURE = NOW - DAY, NOW + 10 * DAY
LOGIN = p.login()
DENIED = "Authorization Violation"
FULL = "maximum account active connections exceeded"
NO_SUBSCRIPTION = "maximum subscriptions exceeded"
TOO_LARGE = "Maximum Payload Violation"
XKEY = "XCHUBRNNW2HSKYSK4WZBJ2TWPJXMSTMCTU6XWXQ22G5G6PRBHAUF76G7"
SIGNED = {"by": "SIGNER", "issuer_account": "@ACCOUNT"}
ECHO = script("SUB a", "PUB a x")
ALLOW_REPLY = {"pub": {"allow": ["other"]}}


def no_pub(subject: str) -> str:
    return f'Permissions Violation for Publish to "{subject}"'


def no_sub(subject: str) -> str:
    return f'Permissions Violation for Subscription to "{subject}"'


def window(start: int, end: int, *, local_hour: int = 12) -> dict[str, Any]:
    """Return a daily window of hours, in a time zone where it is about `local_hour` now."""
    offset = (local_hour - time.gmtime().tm_hour + 12) % 24 - 12
    times = [{"start": f"{start}:00:00", "end": f"{end:02}:00:00"}]
    return {"times": times, "times_location": f"Etc/GMT{-offset:+d}"}


def scope(**template: Any) -> dict[str, Any]:
    entry = {"kind": "user_scope", "key": "@SIGNER", "role": "r", "description": "d", "template": template}
    return {"signing_keys": [entry], "top": {"name": "shop"}, "tags": ["region:eu"]}


def scoped_user(**claims: Any) -> dict[str, Any]:
    return SIGNED | {"top": {"name": "bob"}} | claims


def template_row(name: str, pattern: str, allowed: list[str], **user: Any) -> Row:
    probe = script("SUB >", "PUB other", *(f"PUB {subject}" for subject in allowed))
    account = scope(pub={"allow": [pattern]})
    return Row(f"template {name}", probe, [no_pub("other"), *allowed], account=account, user=scoped_user(**user))


def limits(**values: Any) -> dict[str, Any]:
    return {"limits": values}


def exports(kind: str, subject: str, **claims: Any) -> dict[str, Any]:
    return {"exports": [{"name": "e", "type": kind, "subject": subject, **claims}]}


def imports(kind: str, subject: str, **claims: Any) -> dict[str, Any]:
    return {"imports": [{"name": "i", "type": kind, "subject": subject, **claims}]}


def stream_row(name: str, expected: list[str], subject: str = "e.a", *, export=None, sent="e.a", **claims: Any) -> Row:
    exporter = exports("stream", "e.*", **(export or {})) | {"signing_keys": ["@EXPORTER_SIGNER"]}
    return Row(name, imported(sent), expected, exporter=exporter, account=imports("stream", subject, **claims))


def service_row(name: str, probe: Any, expected: Any, *, export=None, subject="service.*", **claims: Any) -> Row:
    exporter = exports("service", "service.*", **(export or {}))
    return Row(name, probe, expected, exporter=exporter, account=imports("service", subject, **claims))


def token_row(name: str, is_open: bool, token: dict[str, Any], **export: Any) -> Row:
    return stream_row(name, ["e.a"] * is_open, export={"token_req": True, **export}, token=token)


def bad_token_row(name: str, token: Any) -> Row:
    account = imports("stream", "e.a", token=token)
    return Row(name, LOGIN, DENIED, exporter=exports("stream", "e.*", token_req=True), account=account)


FILE, MEMORY = {"storage": "file"}, {"storage": "memory"}
CONSUMER = {"ack_policy": "explicit"}
STORAGE = {"disk_storage": -1, "mem_storage": -1}
STRICT = {"signing_keys": ["@OPERATOR_SIGNER"], "strict_signing_key_usage": True}
BY_OPERATOR_SIGNER = {"by": "OPERATOR_SIGNER", "signing_keys": ["@SIGNER"]}

OPERATOR_ROWS = [
    Row("signing_keys", LOGIN, OK, operator={"signing_keys": ["@OPERATOR_SIGNER"]}, account=BY_OPERATOR_SIGNER),
    Row("signing_keys absent", LOGIN, DENIED, account=BY_OPERATOR_SIGNER),
    Row("strict_signing_key_usage", LOGIN, OK, operator=STRICT, account=BY_OPERATOR_SIGNER, user=SIGNED),
    Row("strict, user by identity key", LOGIN, DENIED, operator=STRICT, account=BY_OPERATOR_SIGNER),
    Row(
        "strict, account by identity key",
        LOGIN,
        DENIED,
        operator=STRICT,
        account={"signing_keys": ["@SIGNER"]},
        user=SIGNED,
    ),
    Row("system_account", p.server_info("system_account"), "@SYSTEM"),
    Row("assert_server_version", LOGIN, OK, operator={"assert_server_version": "2.2.0"}),
    Row("exp", LOGIN, OK, operator={"top": {"exp": FUTURE}}),
    *(
        Row(name, p.server_info("trusted_operators_claim", 0, "nats", name), value, operator={name: value})
        for name, value in (("operator_service_urls", ["nats://localhost:4222"]), ("tags", ["a:b"]))
    ),
    Row("default_sentinel", p.login(jwt=""), OK, user={"bearer_token": True}, config='default_sentinel: "USER_JWT"'),
    Row("resolver_pinned_accounts", LOGIN, DENIED, config="resolver_pinned_accounts: [@EXPORTER]"),
]

USER_ROWS = [
    Row("exp ahead", p.days_until_expiry, 10, user={"top": {"exp": FUTURE}}),
    Row("exp passed", LOGIN, DENIED, user={"top": {"exp": PAST}}),
    Row("nbf passed", LOGIN, OK, user={"top": {"nbf": PAST}}),
    Row("nbf ahead", LOGIN, DENIED, user={"top": {"nbf": FUTURE}}),
    Row("aud, jti and iat are free", LOGIN, OK, user={"top": {"aud": "x", "jti": "", "iat": FUTURE}}),
    Row("name", p.user_info("user_name"), "bob", user={"top": {"name": "bob"}}),
    Row("tags", p.connection_info("tags"), ["a:b"], user={"tags": ["a:b"]}),
    Row("type", LOGIN, DENIED, user={"type": "activation"}),
    Row("version absent", LOGIN, DENIED, user={"version": None}),
    Row("version 3", LOGIN, DENIED, user={"version": 3}),
    Row("version 1 is unlimited", ECHO, ["a"], user={"version": 1, "subs": None, "payload": None}),
    Row("version 1 src", LOGIN, DENIED, user={"version": 1, "src": "10.0.0.0/8"}),
    Row("issuer_account", LOGIN, OK, account={"signing_keys": ["@SIGNER"]}, user=SIGNED),
    Row("issuer_account is the issuer", LOGIN, OK, user={"issuer_account": "@ACCOUNT"}),
    Row("issuer_account is no key", LOGIN, DENIED, user={"issuer_account": "x"}),
    Row("pub allow", script("PUB a", "PUB b"), [no_pub("b")], user={"pub": {"allow": ["a"]}}),
    Row("pub deny", script("PUB a", "PUB b"), [no_pub("a")], user={"pub": {"deny": ["a"]}}),
    Row("pub deny in capitals", script("PUB a"), [no_pub("a")], user={"Pub": {"DENY": ["a"]}}),
    Row("pub with a queue", LOGIN, DENIED, user={"pub": {"allow": ["a q"]}}),
    Row("pub in USER.INFO", p.user_info("permissions", "publish"), {"deny": ["a"]}, user={"pub": {"deny": ["a"]}}),
    Row("sub allow", script("SUB a", "SUB b"), [no_sub("b")], user={"sub": {"allow": ["a"]}}),
    Row("sub deny", script("SUB >", "PUB a", "PUB b"), ["b"], user={"sub": {"deny": ["a"]}}),
    Row("sub with a queue", script("SUB a q", "SUB a"), [no_sub("a")], user={"sub": {"allow": ["a q"]}}),
    Row("resp absent", p.responses, 0, user=ALLOW_REPLY),
    Row("resp defaults", p.responses, 1, user={"resp": {}}),
    Row("resp max", p.responses, 2, user={"resp": {"max": 2}}),
    Row("resp max unlimited", p.responses, 3, user={"resp": {"max": -1}}),
    Row("resp ttl", p.responses, 0, user={"resp": {"ttl": 1}}),
    Row("resp forbids other subjects", script("PUB a"), [no_pub("a")], user={"resp": {}}),
    Row("src", LOGIN, OK, user={"src": ["127.0.0.1/8"]}),
    Row("src as text", LOGIN, OK, user={"src": "10.0.0.0/8, 127.0.0.0/8"}),
    Row("src elsewhere", LOGIN, DENIED, user={"src": ["10.0.0.0/8", "fe80::/10"]}),
    Row("src without a length", LOGIN, DENIED, user={"src": ["127.0.0.1"]}),
    Row("times", LOGIN, OK, user=window(8, 18)),
    Row("times closed", LOGIN, DENIED, user=window(18, 22)),
    Row("times before midnight", LOGIN, OK, user=window(19, 6, local_hour=21)),
    Row("times after midnight", LOGIN, OK, user=window(22, 6, local_hour=2)),
    Row("times across midnight, closed", LOGIN, DENIED, user=window(22, 6)),
    Row("times malformed", LOGIN, DENIED, user={"times": [{"start": "8", "end": "25:00:00"}]}),
    Row("times_location unknown", LOGIN, DENIED, user={"times_location": "Nowhere/Town"}),
    Row("subs", script("SUB a", "SUB b"), [NO_SUBSCRIPTION], user={"subs": 1}),
    Row("payload", script("PUB a xx", "PUB a xxx"), [TOO_LARGE], user={"payload": 2}),
    Row("payload absent", script("PUB a x"), [TOO_LARGE], user={"payload": None}),
    Row("payload beyond 32 bits", ECHO, ["a"], user={"payload": 1 << 40, "subs": 1 << 40}),
    Row("data is not enforced", script("SUB a", "PUB a xxx"), ["a"], user={"data": 1}),
    Row("bearer_token", p.login(sig=""), OK, user={"bearer_token": True}),
    Row("bearer_token absent", p.login(sig=""), DENIED),
    Row("proxy_required", LOGIN, DENIED, user={"proxy_required": True}),
    Row("allowed_connection_types", LOGIN, DENIED, user={"allowed_connection_types": ["LEAFNODE"]}),
    Row("allowed_connection_types leafnode", p.leafnode_login, OK, user={"allowed_connection_types": ["leafnode"]}),
    Row("allowed_connection_types client", p.leafnode_login, DENIED, user={"allowed_connection_types": ["STANDARD"]}),
]

ACCOUNT_ROWS = [
    Row("exp ahead", LOGIN, OK, account={"top": {"exp": FUTURE}}),
    Row("exp passed", LOGIN, DENIED, account={"top": {"exp": PAST}}),
    Row("nbf passed", LOGIN, OK, account={"top": {"nbf": PAST}}),
    Row("nbf ahead", LOGIN, DENIED, account={"top": {"nbf": FUTURE}}),
    Row("self-signed", LOGIN, DENIED, account={"by": "ACCOUNT"}),
    Row("version 1", ECHO, ["a"], account={"version": 1}),
    Row("name", account_info("name_tag"), "shop", account={"top": {"name": "shop"}}),
    Row("tags", account_info("tags"), ["a:b"], account={"tags": ["a:b"]}),
    Row("description", account_info("decoded_jwt", "nats", "description"), "d", account={"description": "d"}),
    Row("info_url", LOGIN, OK, account={"info_url": "https://example.com"}),
    Row("info_url malformed", LOGIN, DENIED, account={"info_url": "example"}),
    Row("limits absent", LOGIN, FULL, account={"limits": None}),
    Row("conn", p.second_login, FULL, account=limits(conn=1)),
    Row("conn below -1", LOGIN, FULL, account=limits(conn=-2)),
    Row("leaf", p.leafnode_login, OK, account=limits(leaf=1)),
    Row("leaf absent", p.leafnode_login, FULL, account=limits(leaf=None)),
    Row("subs", script("SUB a", "SUB b"), [NO_SUBSCRIPTION], account=limits(subs=1)),
    Row("payload", script("PUB a xx", "PUB a xxx"), [TOO_LARGE], account=limits(payload=2), user={"payload": 9}),
    Row("data is not enforced", script("SUB a", "PUB a xxx"), ["a"], account=limits(data=1)),
    Row("disallow_bearer", LOGIN, DENIED, account=limits(disallow_bearer=True), user={"bearer_token": True}),
    Row("imports at the limit", LOGIN, OK, account=limits(imports=1) | imports("stream", "a")),
    Row("imports above the limit", LOGIN, DENIED, account=limits(imports=None) | imports("stream", "a")),
    Row("exports at the limit", LOGIN, OK, account=limits(exports=1) | exports("stream", "a.*")),
    Row("exports above the limit", LOGIN, DENIED, account=limits(exports=None) | exports("stream", "a")),
    Row("wildcards", LOGIN, DENIED, account=limits(exports=1, wildcards=None) | exports("stream", "a.*")),
    Row("wildcards without a limit", LOGIN, OK, account=limits(wildcards=None) | exports("stream", "a.*")),
    Row("storage absent", jetstream(FILE), [10039]),
    Row(
        "disk_storage",
        jetstream(FILE | {"max_bytes": 900}, FILE | {"max_bytes": 900}),
        [0, 10047],
        account=limits(disk_storage=1000),
    ),
    Row(
        "mem_storage",
        jetstream(MEMORY | {"max_bytes": 900}, MEMORY | {"max_bytes": 900}),
        [0, 10028],
        account=limits(mem_storage=1000),
    ),
    Row("mem_storage absent", jetstream(MEMORY), [10028], account=limits(disk_storage=-1)),
    Row("streams", jetstream(FILE, FILE), [0, 10027], account=limits(**STORAGE, streams=1)),
    Row("consumer", jetstream(FILE, CONSUMER, CONSUMER), [0, 0, 10026], account=limits(**STORAGE, consumer=1)),
    Row(
        "max_ack_pending",
        jetstream(FILE, CONSUMER | {"max_ack_pending": 6}),
        [0, 10121],
        account=limits(**STORAGE, max_ack_pending=5),
    ),
    Row(
        "disk_max_stream_bytes",
        jetstream(FILE | {"max_bytes": 6}, MEMORY | {"max_bytes": 6}),
        [10122, 0],
        account=limits(**STORAGE, disk_max_stream_bytes=5),
    ),
    Row(
        "mem_max_stream_bytes",
        jetstream(FILE | {"max_bytes": 6}, MEMORY | {"max_bytes": 6}),
        [0, 10122],
        account=limits(**STORAGE, mem_max_stream_bytes=5),
    ),
    Row(
        "max_bytes_required",
        jetstream(FILE, FILE | {"max_bytes": 6}),
        [10113, 0],
        account=limits(**STORAGE, max_bytes_required=True),
    ),
    Row(
        "tiered_limits",
        jetstream(FILE, FILE),
        [0, 10027],
        account=limits(tiered_limits={"R1": STORAGE | {"streams": 1}}),
    ),
    Row(
        "tiered_limits replace flat limits",
        jetstream(FILE),
        [10120],
        account=limits(**STORAGE, tiered_limits={"R3": STORAGE}),
    ),
    Row("cluster_traffic owner", jetstream(FILE), [0], account=limits(**STORAGE) | {"cluster_traffic": "owner"}),
    Row("cluster_traffic system", jetstream(FILE), [0], account=limits(**STORAGE) | {"cluster_traffic": "system"}),
    Row("cluster_traffic unknown", LOGIN, DENIED, account={"cluster_traffic": "other"}),
    Row("revocations", LOGIN, DENIED, account={"revocations": {"@USER": PAST}}, user={"top": {"iat": PAST}}),
    Row("revocations before iat", LOGIN, OK, account={"revocations": {"@USER": PAST, "*": PAST}}),
    Row("revocations of all", LOGIN, DENIED, account={"revocations": {"@USER": PAST, "*": FUTURE}}),
    Row(
        "revocations in accountz",
        account_info("revoked_user", "@PEER"),
        "2001-09-09T01:46:40Z",
        account={"revocations": {"@PEER": 10**9}},
    ),
    Row(
        "default_permissions",
        script("PUB a", "SUB b"),
        [no_pub("a"), no_sub("b")],
        account={"default_permissions": {"pub": {"deny": ["a"]}, "sub": {"deny": ["b"]}}},
    ),
    Row(
        "default_permissions replaced",
        script("PUB a"),
        [],
        account={"default_permissions": {"pub": {"deny": ["a"]}}},
        user={"sub": {"deny": ["b"]}},
    ),
    Row("mappings", script("SUB >", "PUB A.1"), ["b.1"], account={"mappings": {"A.*": [{"subject": "b.$1"}]}}),
    Row(
        "mappings weight",
        script("SUB >", "PUB a"),
        ["b"],
        account={"mappings": {"a": [{"subject": "b", "weight": 100}]}},
    ),
    Row(
        "mappings cluster",
        script("SUB >", "PUB a"),
        ["c"],
        account={"mappings": {"a": [{"subject": "b", "cluster": "X"}, {"subject": "c"}]}},
    ),
    Row("trace", p.sampled_trace, "traced", account={"trace": {"dest": "traces"}}),
    Row("trace sampling", p.sampled_trace, "traced", account={"trace": {"dest": "traces", "sampling": 100}}),
    Row(
        "authorization auth_users",
        p.callout_request,
        b"eyJ",
        account={"authorization": {"auth_users": ["@PEER"], "allowed_accounts": ["*"]}},
    ),
    Row(
        "authorization xkey",
        p.callout_request,
        b"xkv",
        account={"authorization": {"auth_users": ["@PEER"], "xkey": XKEY}},
    ),
    Row("signing_keys absent", LOGIN, DENIED, user=SIGNED),
]

SCOPE_ROWS = [
    Row("without limits", ECHO, ["a"], account=scope(), user=scoped_user()),
    Row("user with limits", LOGIN, DENIED, account=scope(), user=scoped_user(subs=-1)),
    Row("user with resp", LOGIN, DENIED, account=scope(), user=scoped_user(resp={})),
    Row("subs", script("SUB a", "SUB b"), [NO_SUBSCRIPTION], account=scope(subs=1), user=scoped_user()),
    Row("payload", script("PUB a xxx"), [TOO_LARGE], account=scope(payload=2), user=scoped_user()),
    Row("src", LOGIN, DENIED, account=scope(src=["10.0.0.0/8"]), user=scoped_user()),
    Row("times", LOGIN, DENIED, account=scope(**window(18, 22)), user=scoped_user()),
    Row("bearer_token", p.login(sig=""), OK, account=scope(bearer_token=True), user=scoped_user()),
    Row(
        "allowed_connection_types", LOGIN, DENIED, account=scope(allowed_connection_types=["MQTT"]), user=scoped_user()
    ),
    Row("resp", script("PUB a"), [no_pub("a")], account=scope(resp={"max": 1}), user=scoped_user()),
    template_row("name", "a.{{name()}}", ["a.bob"]),
    template_row("subject", "a.{{ Subject() }}", ["a.@USER"]),
    template_row("account-name", "a.{{account-name()}}", ["a.shop"]),
    template_row("account-subject", "a.{{account-subject()}}", ["a.@ACCOUNT"]),
    template_row("account-tag", "a.{{account-tag(region)}}", ["a.eu"]),
    template_row("tag", "{{tag(x)}}.{{tag(y)}}", ["1.3", "2.3"], tags=["x:1", "x:2", "y:3"]),
    template_row("tag missing", "{{tag(x)}}", []),
    template_row("name with a space", "a.{{name()}}", [], top={"name": "b c"}),
    Row(
        "template deny with a space",
        LOGIN,
        DENIED,
        account=scope(sub={"deny": ["a.{{name()}}"]}),
        user=scoped_user(top={"name": "b c"}),
    ),
    Row("template deny, tag missing", LOGIN, DENIED, account=scope(pub={"deny": ["{{tag(x)}}"]}), user=scoped_user()),
    Row("template unknown function", LOGIN, DENIED, account=scope(pub={"allow": ["{{name(x)}}"]}), user=scoped_user()),
    Row(
        "template too large",
        LOGIN,
        DENIED,
        account=scope(pub={"allow": ["{{tag(x)}}.{{ tag(x)}}"]}),
        user=scoped_user(tags=[f"x:{n}" for n in range(65)]),
    ),
]

IMPORT_ROWS = [
    stream_row("stream", ["e.a"], export={"advertise": True, "description": "d", "info_url": "https://example.com"}),
    stream_row("stream not exported", [], "f.a", sent="f.a"),
    stream_row("stream of an unknown account", [], account="@SIGNER"),
    stream_row("stream to", ["p.e.a"], to="p"),
    stream_row("stream local_subject", ["l.a"], "e.*", local_subject="l.$1"),
    stream_row("stream local_subject with *", ["l.a"], "e.*", local_subject="l.*"),
    stream_row("token_req", [], export={"token_req": True}),
    stream_row(
        "account_token_position", ["e.@ACCOUNT"], "e.@ACCOUNT", sent="e.@ACCOUNT", export={"account_token_position": 2}
    ),
    stream_row("account_token_position of another", [], export={"account_token_position": 2}),
    stream_row(
        "account_token_position ignores tokens", [], export={"account_token_position": 2, "token_req": True}, token={}
    ),
    *(
        Row(
            f"stream allow_trace {allow}",
            p.traced_deliveries(sender="EXPORTER", receiver="", subject="e"),
            int(allow),
            exporter=exports("stream", "e"),
            account=imports("stream", "e", allow_trace=allow),
        )
        for allow in (True, False)
    ),
    service_row("service", requested("service.a"), ["service.a"]),
    service_row("service to", requested("ask"), ["service.a"], subject="ask", to="service.a"),
    service_row("service local_subject", requested("ask.b"), ["service.b"], local_subject="ask.$1"),
    service_row("service token_req", requested("service.a"), [], export={"token_req": True}),
    service_row("share", p.shares_user, True, share=True),
    service_row("share absent", p.shares_user, False),
    *(
        service_row(f"response_type {kind or 'absent'}", p.service_responses, count, export={"response_type": kind})
        for kind, count in (("", 1), ("Singleton", 1), ("Stream", 3), ("Chunked", 3))
    ),
    service_row(
        "service_latency", p.latency_status(), 200, export={"service_latency": {"sampling": 100, "results": "latency"}}
    ),
    service_row(
        "service_latency headers",
        p.latency_status(p.SAMPLED),
        200,
        export={"service_latency": {"sampling": "headers", "results": "latency"}},
    ),
    service_row(
        "response_threshold",
        p.latency_status(respond=False),
        504,
        export={"response_threshold": 100_000_000, "service_latency": {"sampling": 100, "results": "latency"}},
    ),
    *(
        service_row(
            f"service allow_trace {allow}",
            p.traced_deliveries(sender="", receiver="EXPORTER", subject="service.a"),
            int(allow),
            export={"allow_trace": allow},
        )
        for allow in (True, False)
    ),
]

ACTIVATION_ROWS = [
    token_row("plain", True, {"tags": ["a"], "top": {"name": "n"}}),
    token_row("version 1", True, {"version": 1}),
    token_row("exp ahead", True, {"top": {"exp": FUTURE}}),
    token_row("exp passed", False, {"top": {"exp": PAST}}),
    token_row("nbf passed", True, {"top": {"nbf": PAST}}),
    token_row("nbf ahead", False, {"top": {"nbf": FUTURE}}),
    token_row("subject wider than the export", True, {"subject": "e.>"}),
    token_row("issuer_account", True, {"by": "EXPORTER_SIGNER", "issuer_account": "@EXPORTER"}),
    token_row("by an unknown key", False, {"by": "SIGNER", "issuer_account": "@EXPORTER"}),
    token_row("revoked", False, {}, revocations={"@ACCOUNT": FUTURE}),
    token_row("revoked for all", False, {}, revocations={"*": FUTURE}),
    token_row("issued after a revocation", True, {}, revocations={"@ACCOUNT": PAST}),
    stream_row("expired, export public", ["e.a"], token={"top": {"exp": PAST}}),
    service_row("of a service", requested("service.a"), ["service.a"], export={"token_req": True}, token={}),
    bad_token_row("malformed", "x.y.z"),
    bad_token_row("sub of another account", {"top": {"sub": "@SIGNER"}}),
    bad_token_row("by another account", {"by": "SIGNER"}),
    bad_token_row("subject too narrow", {"subject": "e.b"}),
    bad_token_row("kind", {"kind": "service"}),
]

ROWS = {
    f"{group}: {row.name}": row
    for group, rows in {
        "operator": OPERATOR_ROWS,
        "account": ACCOUNT_ROWS,
        "scope": SCOPE_ROWS,
        "user": USER_ROWS,
        "import": IMPORT_ROWS,
        "activation": ACTIVATION_ROWS,
    }.items()
    for row in rows
}
