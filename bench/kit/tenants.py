"""An operator with many accounts, each with one user, as `nsc` issues them."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from natsfleet.shared.identity.nkeys import KeyKind, decode_seed
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, user_jwt

_SERVICE = "shared.lookup"
_USER_LIFETIME_S = 24 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Tenants:
    """The operator's JWT, the JWTs by account, and one line per user for the generator's `--users`."""

    operator: str
    system_account: str
    accounts: Mapping[str, str]
    users: tuple[str, ...]

    def write_resolver(self, directory: Path) -> str:
        """Store all account JWTs in a new directory and return the configuration of a full resolver on it."""
        directory.mkdir()
        for account, jwt in self.accounts.items():
            (directory / f"{account}.jwt").write_text(jwt)
        return (
            f'operator: "{self.operator}"\nresolver {{ type: full, dir: "{directory}" }}\n'
            f'resolver_preload {{ {self.system_account}: "{self.accounts[self.system_account]}" }}\n'
        )

    def write_users(self, path: Path, count: int) -> Path:
        """Write the first `count` users to `path`, and return it."""
        path.write_text("".join(f"{line}\n" for line in self.users[:count]))
        return path


def issue_tenants(count: int, *, imports: bool) -> Tenants:
    """Issue `count` accounts that sign their user with a signing key.

    With `imports`, each imports a service from one further account.
    """
    operator, system = Issuer("operator"), Issuer("account")
    accounts, users = {system.public: account_jwt(system, operator, name="SYS")}, []
    claims = {}
    if imports:
        exporter, service = Issuer("account"), {"subject": _SERVICE, "type": "service"}
        accounts[exporter.public] = account_jwt(exporter, operator, name="services", exports=[service])
        claims = {"imports": [{**service, "account": exporter.public}]}
    for number in range(count):
        account, signer, user = Issuer("account"), Issuer("account"), Issuer("user")
        accounts[account.public] = account_jwt(
            account, operator, name=f"tenant-{number}", signing_keys=[signer.public], **claims
        )
        members = {"name": f"user-{os.urandom(4).hex()}", "exp": int(time.time()) + _USER_LIFETIME_S}
        jwt = user_jwt(user, signer, members=members, issuer_account=account.public)
        users.append(f"{jwt} {decode_seed(user.seed, KeyKind.USER).raw.hex()}")
    return Tenants(
        operator=operator_jwt(operator, system_account=system.public),
        system_account=system.public,
        accounts=accounts,
        users=tuple(users),
    )
