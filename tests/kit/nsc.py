"""An `nsc` environment in a private directory, and connections with the credentials that it writes."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import nkeys

from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.tools import Tool
from tests.kit.user_keys import encode_base64url

PUSH_TIMEOUT_S = 60.0


class Nsc:
    """The JWT store and key store of one administrator or team."""

    def __init__(self, home: Path) -> None:
        home.mkdir(exist_ok=True)
        self.home = home
        flags = [f"--{name}-dir={home / name}" for name in ("config", "data", "keystore")]
        self._tool = Tool("nsc", home=home, base_args=flags)

    async def run(self, command: str, *more: str | Path, fails: bool = False) -> str:
        """Run the words of `command`, followed by `more`, and return all output."""
        return (await self._tool.run(*command.split(), *map(str, more), fails=fails)).text

    async def describe(self, entity: str) -> dict[str, Any]:
        """Return the claims of an entity such as `operator` or `account -n A`."""
        claims: dict[str, Any] = json.loads(await self.run(f"describe {entity} --json"))
        return claims

    async def account_key(self, name: str) -> str:
        """Return an account's public key."""
        return str((await self.describe(f"account -n {name}"))["sub"])

    async def export(self, entity: str) -> Path:
        """Write an entity's JWT to a new file."""
        path = self.home / f"{len(list(self.home.glob('*.jwt')))}.jwt"
        await self.run(f"describe {entity} --raw --output-file", path)
        return path

    async def generate_key(self, kind: str) -> str:
        """Create and store an `operator`, `account` or `user` key, and return its public half."""
        return re.findall(r"\b[OAU][A-Z2-7]{55}\b", await self.run(f"generate nkey --{kind} --store"))[0]

    def seed_file(self, key: str) -> Path:
        """Return where the seed of a public key is stored."""
        return self.home / "keystore" / "keys" / key[0] / key[1:3] / f"{key}.nk"

    def creds(self, account: str, user: str) -> Path:
        """Return the path of a user's credentials file."""
        (path,) = self.home.glob(f"keystore/creds/*/{account}/{user}.creds")
        return path

    async def resolver_config(self, directory: Path | str, *, resolver: str = "--nats-resolver") -> str:
        """Return the generated server configuration, with this resolver directory and deletes allowed."""
        generated = (await self._tool.run("generate", "config", resolver)).out
        assert "'./jwt'" in generated, generated
        return generated.replace("'./jwt'", f"'{directory}'").replace("allow_delete: false", "allow_delete: true")

    async def push(self, flags: str, *, servers: int) -> None:
        """Push until this many servers confirm each account. `nsc` waits only a second for their responses."""

        async def is_confirmed() -> bool:
            try:
                output = await self.run(f"push {flags}")
            except AssertionError as failure:
                print(failure)
                return False
            counts = re.findall(r"pushed to a total of (\d+) nats-server", output)
            return bool(counts) and min(map(int, counts)) >= servers

        await eventually(is_confirmed, within_s=PUSH_TIMEOUT_S, what=f"{servers} servers to confirm `push {flags}`")


def connect_options(client: RawClient, creds: Path) -> dict[str, Any]:
    """Return the CONNECT options that authenticate `client` with a credentials file."""
    jwt, seed = re.findall(r"-BEGIN [A-Z ]+-+\n(\S+)", creds.read_text())
    signature = nkeys.from_seed(seed.encode()).sign(client.info["nonce"].encode())
    return {"jwt": jwt, "sig": encode_base64url(signature), "headers": True, "no_responders": True}
