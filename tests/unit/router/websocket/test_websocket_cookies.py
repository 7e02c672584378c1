"""Credentials from cookies."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.router.websocket.cookies import NO_CREDENTIALS, CookieCredentials, cookie_credentials
from natsfleet.shared.config.options.listeners import WebsocketOptions

OPTIONS = WebsocketOptions(jwt_cookie="j", user_cookie="u", pass_cookie="p", token_cookie="t")


def test_configured_cookies_are_extracted() -> None:
    credentials = cookie_credentials(OPTIONS, ["j=e.y.J; other=1", "u=alice;p=secret; t=token"])
    assert credentials == CookieCredentials(jwt="e.y.J", user="alice", password="secret", token="token")


def test_unconfigured_cookies_are_ignored() -> None:
    assert cookie_credentials(WebsocketOptions(), ["j=1; =x"]) is NO_CREDENTIALS
    assert cookie_credentials(WebsocketOptions(user_cookie="u"), ["p=x; =y"]) == NO_CREDENTIALS


def test_names_are_case_sensitive_and_last_wins() -> None:
    assert cookie_credentials(OPTIONS, ["U=x; u=bob"]).user == "bob"
    assert cookie_credentials(OPTIONS, ["u=alice; u=bob"]).user == "bob"


def test_values_are_unquoted_but_not_decoded() -> None:
    assert cookie_credentials(OPTIONS, ['u="alice"; p=a=b,c d%41']) == CookieCredentials(
        user="alice", password="a=b,c d%41"
    )


def test_malformed_pairs_are_skipped() -> None:
    assert cookie_credentials(OPTIONS, ['u=a"b; p=c\\d; t=\xe9; j=ok; ;; =']) == CookieCredentials(jwt="ok")


def test_repr_hides_secrets() -> None:
    assert "secret" not in repr(cookie_credentials(OPTIONS, ["p=secret; j=secret; t=secret"]))


@given(st.lists(st.text()))
def test_arbitrary_headers_never_raise(lines: list[str]) -> None:
    cookie_credentials(OPTIONS, lines)
