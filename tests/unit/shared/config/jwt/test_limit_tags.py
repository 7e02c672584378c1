"""Limits in the tags of account and user JWTs."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.jwt.account_claims import tagged_user_usage, with_tagged_limits
from natsfleet.shared.config.options.accounts import AccountLimits
from natsfleet.shared.config.options.authorization import Rates, UserUsage
from natsfleet.shared.identity.errors import ClaimsError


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
