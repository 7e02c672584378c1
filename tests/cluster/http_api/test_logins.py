"""Who gets in: credentials, local callers, web pages, TLS and reloads."""

import signal
import socket

import httpx

from tests.kit import jwts
from tests.kit.eventually import eventually_blocking
from tests.kit.http_api import LISTENER, ApiClient, problem_type
from tests.kit.identity_provider import SigningKey, key_set, usual_claims


def publish(api, token="", **headers):
    return api.post("subjects/a?ack=never", headers=headers | ({"Authorization": f"Bearer {token}"} if token else {}))


def test_pages_of_other_origins_are_refused(api):
    for headers in (
        {"Origin": "https://other.example.com"},
        {"Origin": "null"},
        {"Origin": "http://localhost:3000"},
        {"Sec-Fetch-Site": "cross-site"},
        {"Host": "rebound.example.com"},
    ):
        assert publish(api).status_code == 202
        assert problem_type(publish(api, **headers)) == "403 denied", headers
    origin = {"Origin": "https://app.example.com"}
    preflight = api.options("subjects/a", headers=origin | {"Access-Control-Request-Headers": "authorization"})
    assert (preflight.status_code, preflight.headers["Access-Control-Allow-Methods"]) == (204, "POST, GET")
    assert publish(api, **origin).headers["Access-Control-Allow-Origin"] == origin["Origin"]


def test_server_without_logins_needs_the_proof_of_a_local_caller(fleet):
    fleet.start("n1", f'fleet {{ data_dir: "{fleet.folder}" }}', more_environment={"NATSFLEET_HTTP_API": "127.0.0.1:0"})
    assert fleet["n1"].find_role_pid("nf-http") is None
    fleet.kill("n1")
    fleet.start("n1", f'{LISTENER}fleet {{ data_dir: "{fleet.folder}" }}')
    with ApiClient(fleet["n1"], "") as api:
        assert "http_api.token" in publish(api).json()["detail"]
        token = (fleet.folder / "http_api.token").read_text().strip()
        assert publish(api, token).status_code == 202
        assert problem_type(publish(api, "guessed")) == "401 unauthenticated"
        assert problem_type(publish(api, token, **{"X-Forwarded-For": "192.0.2.1"})) == "401 unauthenticated"
    assert (fleet.folder / "http_api.token").stat().st_mode & 0o077 == 0


def test_login_is_made_once_and_ends_with_its_user(fleet):
    key, issuer = SigningKey("one"), "https://id.example.com"
    rule = '{ claims: { groups: tills }, account: SHOP, permissions: { publish: "a" } }'
    issuers = (
        f'fleet {{ issuers: [{{ issuer: "{issuer}", audience: nats, keys_file: "$FOLDER/keys", rules: [{rule}] }}] }}'
    )
    config = LISTENER + issuers + "\naccounts { SHOP { users: [{user: app, password: %s}] } }"
    fleet.start("n1", config % "app", files={"keys": key_set(key)}, monitoring=True)
    server = fleet["n1"]
    for _ in range(3):
        with ApiClient(server) as api:
            assert publish(api).status_code == 202
    assert httpx.get(f"http://127.0.0.1:{server.monitor_port}/varz", trust_env=False).json()["total_connections"] == 1
    with ApiClient(server, "") as api:
        assert publish(api, key.sign(usual_claims(issuer))).status_code == 202
        assert problem_type(publish(api, key.sign(usual_claims(issuer, exp=1)))) == "401 unauthenticated"
    with ApiClient(server) as api, api.events("subjects/b") as events:
        fleet.reload("n1", "server_name: n1\n" + config % "changed")
        assert [event.name for event in events] == ["problem"]
        assert problem_type(publish(api)) == "401 unauthenticated"


def test_bearer_jwt_is_checked_with_the_callers_address(fleet):
    operator, account = jwts.Issuer("operator"), jwts.Issuer("account")
    config = jwts.operator_config(operator) + jwts.resolver_preload_config(
        {account: jwts.account_jwt(account, operator)}
    )
    fleet.start("n1", config + LISTENER + 'fleet { console { trusted_proxies: "127.0.0.1" } }')
    bearer = jwts.user_jwt(jwts.Issuer("user"), account, bearer_token=True, src=["192.0.2.0/24"])
    with ApiClient(fleet["n1"], "") as api:
        statuses = [publish(api, bearer, **{"X-Forwarded-For": ip}).status_code for ip in ("192.0.2.1", "198.51.100.1")]
        assert statuses == [202, 401]
        assert publish(api, jwts.user_jwt(jwts.Issuer("user"), account)).status_code == 401


def test_certificate_is_reloaded_and_lame_duck_mode_closes_the_port(fleet):
    def configure(label, listen="127.0.0.1:-1"):
        pair = fleet.authority.issue_server(label)
        tls = f'tls {{ cert_file: "{pair.cert_file}", key_file: "{pair.key_file}" }}'
        return f'{tls}\nauthorization {{ token: secret }}\nfleet {{ http_api {{ listen: "{listen}", {tls} }} }}'

    def read_certificate():
        with ApiClient(fleet["n1"], "", scheme="https", verify=fleet.authority.client_context()) as api:
            response = publish(api, "secret")
            assert response.status_code == 202, response.text
            return response.extensions["network_stream"].get_extra_info("ssl_object").getpeercert(True)

    fleet.start("n1", configure("first"))
    first = read_certificate()
    fleet.reload("n1", "server_name: n1\n" + configure("second"))
    eventually_blocking(lambda: "Reloaded server configuration" in fleet["n1"].log_text(), poll_s=0.02)
    assert read_certificate() != first
    fleet.reload("n1", "server_name: n1\n" + configure("third", "127.0.0.1:1"))
    eventually_blocking(lambda: "not supported for fleet http_api" in fleet["n1"].log_text(), poll_s=0.02)
    fleet["n1"].signal(signal.SIGUSR2)

    def is_refused():
        with socket.socket() as link:
            return link.connect_ex(("127.0.0.1", fleet["n1"].port("http_api"))) != 0

    eventually_blocking(is_refused, poll_s=0.02)
    assert fleet["n1"].is_running()


def test_plain_http_is_refused_if_clients_need_tls(fleet):
    fleet.start("n1", f"{LISTENER}{fleet.tls('n1')}\nauthorization {{ token: secret }}")
    with ApiClient(fleet["n1"], "") as api:
        refused = publish(api, "secret")
    assert problem_type(refused) == "403 denied" and "only over HTTPS" in refused.text
