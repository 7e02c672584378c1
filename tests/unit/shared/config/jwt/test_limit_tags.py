"""Limits in the tags of account and user JWTs."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.jwt.account_claims import build_account_options, tagged_user_usage, with_tagged_limits
from natsfleet.shared.config.options.accounts import AccountLimits
from natsfleet.shared.config.options.authorization import Rates, UserUsage
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import verify_jwt
from tests.kit.jwts import Issuer, account_jwt


def test_account_tags_set_its_own_limits_and_those_of_each_user():
    tags = ["team:a", "natsfleet:restrict-reads", "NATSFLEET:MAX-BYTES-PER-SEC:2MB", "natsfleet:user-max-connections:0"]
    assert with_tagged_limits(AccountLimits(max_connections=3), [*tags, "natsfleet:user-max-msgs-per-sec:2k"]) == (
        AccountLimits(
            max_connections=3,
            rates=Rates(bytes_per_s=2 << 20),
            per_user=UserUsage(rates=Rates(msgs_per_s=2000), max_connections=0),
        )
    )


@pytest.mark.parametrize("value", ["", "0", "-1", "1.5", "5x", "5 ", "٣", "9" * 19, "9" * 18 + "g", "5:5"])
def test_malformed_number_is_refused(value):
    with pytest.raises(ClaimsError, match="must end in a whole number of at least 1"):
        tagged_user_usage([f"natsfleet:max-msgs-per-sec:{value}"])


def test_unknown_and_contradictory_tags_are_refused():
    with pytest.raises(ClaimsError, match="unknown limit"):
        tagged_user_usage(["natsfleet:user-max-connections:5"])
    with pytest.raises(ClaimsError, match="unknown limit"):
        with_tagged_limits(AccountLimits(), ["natsfleet:max-connections:5"])
    with pytest.raises(ClaimsError, match="contradicts another max-connections tag"):
        tagged_user_usage(["natsfleet:max-connections:5", "natsfleet:max-connections:6"])


def read_jetstream(*tags):
    jwt = account_jwt(Issuer("account"), Issuer("operator"), limits={"disk_storage": 5}, tags=list(tags))
    return build_account_options(verify_jwt(jwt, "account"), jwt=jwt).jetstream


def test_account_has_only_the_storage_tiers_in_its_tags():
    assert (read_jetstream().storage_tiers, read_jetstream().max_tiered_bytes) == ((), None)
    limits = read_jetstream("natsfleet:tier:cold", "natsfleet:tier:archive", "natsfleet:tier-limit:2TB")
    assert (limits.storage_tiers, limits.max_tiered_bytes) == (("archive", "cold"), 2 << 40)
    for tags in (["tier:*"], ["tier-limit:much"], ["tier-limit:1", "tier-limit:2"]):
        with pytest.raises(ClaimsError, match='tag "natsfleet:tier'):
            read_jetstream(*(f"natsfleet:{tag}" for tag in tags))
