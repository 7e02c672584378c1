"""A backup's objects in an S3 bucket."""

from __future__ import annotations

import os
import random
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar, cast

from obstore.exceptions import BaseError
from obstore.store import S3Store

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.wire.text_files import decode_trimmed_lines
from natsfleet.tools.backup.aws_settings import AwsSettings, CredentialsError, Keys, UnreachableError
from natsfleet.tools.backup.storage import Listed, OutageError
from natsfleet.tools.command import STOPPING, progress

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Credential

T = TypeVar("T")

CONNECT_TIMEOUT: Final = timedelta(seconds=5)
REQUEST_TIMEOUT: Final = timedelta(minutes=5)
STALL_TIMEOUT: Final = timedelta(minutes=2)
RETRY_FOR_S: Final = 180.0
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 15.0
LIBRARY_RETRIES: Final = 4
"""The library repeats a single request at once, such as one page of a long list. It never waits for long."""
KEYS_CACHED_FOR: Final = timedelta(seconds=30)
"""The library asks for the keys again after this time at the latest. botocore knows when they expire."""
_RESOLVED_VARIABLE: Final = re.compile(
    r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|WEB_IDENTITY_TOKEN_FILE|ROLE_\w+|(DEFAULT_)?REGION|ENDPOINT_URL\w*)"
)
_LOCATION: Final = re.compile(r"s3://(?P<bucket>[A-Za-z0-9._-]+)(?:/(?P<prefix>.*))?")
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>(?:.*?<Message>(.*?)</Message>)?", re.DOTALL)
_STATUS: Final = re.compile(r"non-2xx status code: (\d{3})")
_CONNECT_ERROR: Final = re.compile(r'(?:message|error): "(.+)"|(InvalidCertificate)\(\s*(\w+)')
_NETWORK_ERROR: Final = re.compile(r"HTTP error|error sending request|response body|timed out")
_QUERY: Final = re.compile(r"\?\S+")
_TRANSIENT_STATUSES: Final = ("408", "429", "500", "502", "503", "504")
_TRANSIENT_CODES: Final = ("RequestTimeout", "BadDigest", "IncompleteBody", "OperationAborted", "IDPCommunicationError")


@contextmanager
def _hide_variables() -> Iterator[None]:
    """Keep the library from reading the variables that `AwsSettings` has decided on.

    It reads all `AWS_` variables when a store is created, and has no option against that. The others stay in force.
    """
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if _RESOLVED_VARIABLE.fullmatch(name)}
    try:
        yield
    finally:
        os.environ.update(hidden)


class S3Storage:
    """Keeps the objects below the prefix of `s3://BUCKET/PREFIX`."""

    def __init__(self, location: str, *, allows_instance_role: bool) -> None:
        if (parts := _LOCATION.fullmatch(location)) is None:
            raise CommandError("an S3 location is s3://BUCKET or s3://BUCKET/PREFIX, without credentials or a port")
        self._location = location
        self._secrets: set[str] = set()
        self._has_answered = self._has_given_up = False
        self._settings = AwsSettings(allows_instance_role=allows_instance_role)
        self._keys: Keys
        self._store = self._call(lambda: self._open(parts["bucket"], (parts["prefix"] or "").strip("/")))
        self._has_answered = False

    def _open(self, bucket: str, prefix: str) -> S3Store:
        settings = self._settings
        options = {"region": settings.region, "endpoint": settings.endpoint}
        options["checksum_algorithm"] = "SHA256" if settings.sends_checksums else ""  # Object Lock demands one
        client: ClientConfig = {
            "allow_http": settings.endpoint.startswith("http://"),
            "connect_timeout": CONNECT_TIMEOUT,
            "read_timeout": STALL_TIMEOUT,
            "timeout": REQUEST_TIMEOUT,
        }
        if settings.ca_bundle:
            client["root_certificate"] = decode_trimmed_lines(Path(settings.ca_bundle).read_bytes())
        config = {"disable_bulk_delete": True, **{name: value for name, value in options.items() if value}}
        with _hide_variables():
            return S3Store(
                bucket,
                prefix=prefix or None,
                config=cast("S3Config", config),
                client_options=client,
                retry_config={"max_retries": LIBRARY_RETRIES, "retry_timeout": CONNECT_TIMEOUT},
                credential_provider=self._provide_keys,
            )

    def _renew_keys(self) -> None:
        """This precedes each request, because a failure is explained best outside the library."""
        self._keys = keys = self._settings.fetch_keys()
        self._secrets |= {each for each in (keys.secret_key, keys.token) if each}

    def _provide_keys(self) -> S3Credential:
        """With this function, the library looks for no credentials by itself."""
        keys = self._keys
        return {
            "access_key_id": keys.access_key,
            "secret_access_key": keys.secret_key,
            "token": keys.token,
            "expires_at": datetime.now(UTC) + KEYS_CACHED_FOR,
        }

    def __str__(self) -> str:
        return self._location

    def get(self, name: str) -> bytes | None:
        def get() -> bytes | None:
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None

        return self._call(get)

    def put(self, name: str, data: bytes) -> None:
        # A killed multipart upload would leave hidden parts.
        self._call(lambda: self._store.put(name, data, use_multipart=False))

    def delete(self, name: str) -> None:
        def delete() -> None:
            with suppress(FileNotFoundError):
                self._store.delete(name)

        self._call(delete)

    def list(self, folder: str) -> dict[str, Listed]:
        found = self._call(lambda: self._store.list(folder).collect())
        return {each["path"]: Listed(each["size"], each["last_modified"].timestamp()) for each in found}

    def _call(self, request: Callable[[], T]) -> T:
        """Repeat a request that fails for a passing reason, with growing pauses. Every request is idempotent."""
        deadline_s, pause_s = time.monotonic() + RETRY_FOR_S, PAUSE_S_MIN
        while True:
            try:
                self._renew_keys()
                result = request()
            except CredentialsError as error:
                cause, is_transient = f"{self._location}: {error}", error.is_transient
            except UnreachableError as error:
                cause, is_transient = f"{self._location}: {error}", self._has_answered
            except (BaseError, OSError, ValueError) as error:
                cause, is_transient = f"{self._location}: {self._explain(str(error))}", self._is_transient(str(error))
            else:
                self._has_answered = True
                return result
            if not is_transient:
                raise CommandError(cause)
            if pause_s == PAUSE_S_MIN and not self._has_given_up:
                progress(f"  warning: {cause}; trying again for up to {RETRY_FOR_S:.0f} s")
            left_s = max(deadline_s - time.monotonic(), 0)
            if self._has_given_up or left_s <= 0 or STOPPING.wait(min(random.uniform(pause_s / 2, pause_s), left_s)):
                self._has_given_up = True  # what remains is the clean-up, which must not take as long again
                raise OutageError(cause)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _is_transient(self, text: str) -> bool:
        """A server that has never answered is more likely misnamed than down."""
        if status := _STATUS.search(text):
            code = found[1] if (found := _S3_ERROR.search(text)) else ""
            return status[1] in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES
        return self._has_answered and bool(_NETWORK_ERROR.search(text))

    def _explain(self, text: str) -> str:
        """Return the cause of a failure. The library's text has the whole response and URL, which can repeat a token."""
        if found := _S3_ERROR.search(text):
            cause = ": ".join(filter(None, found.groups()))
        else:
            details = [part for each in _CONNECT_ERROR.findall(text) for part in each if part]
            cause = _QUERY.sub("", ": ".join([text.partition("\n")[0], *details]))
        for secret in tuple(self._secrets):
            cause = cause.replace(secret, "[REDACTED]")
        return cause
