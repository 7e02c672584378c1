"""A backup's objects in an S3 bucket. Credentials come only from the environment, so no metadata service is contacted."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final

from obstore.exceptions import BaseError
from obstore.store import S3Store

from services.shared.client.errors import CommandError
from services.shared.files.text import decode_trimmed_lines
from services.tools.backup.storage import Listed

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config

CONNECT_TIMEOUT: Final = timedelta(seconds=5)
REQUEST_TIMEOUT: Final = timedelta(minutes=5)
STALL_TIMEOUT: Final = timedelta(minutes=2)
RETRY_TIMEOUT: Final = timedelta(minutes=3)
RETRIES_MAX: Final = 8
_LOCATION: Final = re.compile(r"s3://(?P<bucket>[A-Za-z0-9._-]+)(?:/(?P<prefix>.*))?")
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>.*?<Message>(.*?)</Message>", re.DOTALL)
_CONNECT_ERROR: Final = re.compile(r'(?:message|error): "(.+)"|(InvalidCertificate)\(\s*(\w+)')


class S3Storage:
    """Keeps the objects below the prefix of `s3://BUCKET/PREFIX`."""

    def __init__(self, location: str, environ: Mapping[str, str]) -> None:
        if (parts := _LOCATION.fullmatch(location)) is None:
            raise CommandError("an S3 location is s3://BUCKET or s3://BUCKET/PREFIX, without credentials or a port")
        self._location = location
        key, secret, token, bundle = (
            environ.get(f"AWS_{name}", "").strip()
            for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "CA_BUNDLE")
        )
        if not key or not secret:
            raise CommandError(f"{location} needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment")
        if not re.fullmatch(r"[!-~]+", key + token):
            raise CommandError("AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a character that no key has")
        self._secrets = [each for each in (secret, token) if each]
        endpoint = environ.get("AWS_ENDPOINT_URL_S3") or environ.get("AWS_ENDPOINT_URL", "")
        if endpoint and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", endpoint, re.ASCII):
            raise CommandError("AWS_ENDPOINT_URL must be http://HOST[:PORT] or https://HOST[:PORT]")
        config: S3Config = {"access_key_id": key, "secret_access_key": secret, "disable_bulk_delete": True}
        if token:
            config["session_token"] = token
        if endpoint:
            config["endpoint"] = endpoint
        client: ClientConfig = {
            "allow_http": endpoint.startswith("http://"),
            "connect_timeout": CONNECT_TIMEOUT,
            "read_timeout": STALL_TIMEOUT,
            "timeout": REQUEST_TIMEOUT,
        }
        with self._explained():
            if bundle:
                client["root_certificate"] = decode_trimmed_lines(Path(bundle).read_bytes())
            self._store = S3Store(
                parts["bucket"],
                prefix=(parts["prefix"] or "").strip("/") or None,
                config=config,
                client_options=client,
                retry_config={"max_retries": RETRIES_MAX, "retry_timeout": RETRY_TIMEOUT},
            )

    def __str__(self) -> str:
        return self._location

    def get(self, name: str) -> bytes | None:
        with self._explained():
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None

    def put(self, name: str, data: bytes) -> None:
        with self._explained():
            self._store.put(name, data, use_multipart=False)  # a killed multipart upload would leave hidden parts

    def delete(self, name: str) -> None:
        with self._explained(), suppress(FileNotFoundError):
            self._store.delete(name)

    def list(self, folder: str) -> dict[str, Listed]:
        with self._explained():
            found = self._store.list(folder).collect()
        return {each["path"]: Listed(each["size"], each["last_modified"].timestamp()) for each in found}

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Report the cause of a failure. The library's text has the whole response, which can repeat a session token."""
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            text = str(error)
            if found := _S3_ERROR.search(text):
                cause = f"{found[1]}: {found[2]}"
            else:
                details = [part for each in _CONNECT_ERROR.findall(text) for part in each if part]
                cause = ": ".join([text.partition("\n")[0], *details])
            for secret in self._secrets:
                cause = cause.replace(secret, "[REDACTED]")
            raise CommandError(f"{self._location}: {cause}") from None
