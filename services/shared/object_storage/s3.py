"""Objects in an S3 bucket."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar, cast

from obstore.exceptions import BaseError
from obstore.store import S3Store

from natsfleet.shared.object_storage.aws_settings import AwsChoices, AwsSettings, Keys
from natsfleet.shared.object_storage.storage import Failure, Listed, StorageError
from natsfleet.shared.wire.s3_locations import S3Location
from natsfleet.shared.wire.text_files import decode_trimmed_lines

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Credential

T = TypeVar("T")

CONNECT_TIMEOUT: Final = timedelta(seconds=5)
REQUEST_TIMEOUT: Final = timedelta(minutes=5)
STALL_TIMEOUT: Final = timedelta(minutes=2)
LIBRARY_RETRIES: Final = 4
"""The library repeats a single request at once, such as one page of a long list. It never waits for long."""
KEYS_CACHED_FOR: Final = timedelta(seconds=30)
"""The library asks for the keys again after this time at the latest. botocore knows when they expire."""
_RESOLVED_VARIABLE: Final = re.compile(
    r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|WEB_IDENTITY_TOKEN_FILE|ROLE_\w+|(DEFAULT_)?REGION|ENDPOINT_URL\w*)"
)
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>(?:.*?<Message>(.*?)</Message>)?", re.DOTALL)
_STATUS: Final = re.compile(r"non-2xx status code: (\d{3})")
_CONNECT_ERROR: Final = re.compile(r'(?:message|error): "(.+)"|(InvalidCertificate)\(\s*(\w+)')
_NETWORK_ERROR: Final = re.compile(r"HTTP error|error sending request|response body|timed out")
_QUERY: Final = re.compile(r"\?\S+")
_THROTTLED_CODES: Final = ("SlowDown", "TooManyRequests", "RequestLimitExceeded")
_TRANSIENT_STATUSES: Final = ("408", "500", "502", "503", "504")
_TRANSIENT_CODES: Final = ("RequestTimeout", "BadDigest", "IncompleteBody", "OperationAborted", "IDPCommunicationError")
_ENVIRONMENT_LOCK: Final = threading.Lock()
"""Opening a storage changes the process's variables for a moment."""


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
    """Keeps the objects below the prefix of a location. Several threads may use it. It raises only StorageError."""

    def __init__(self, location: S3Location, choices: AwsChoices, *, warn: Callable[[str], None]) -> None:
        self._location = location
        self._secrets: set[str] = set()
        self._keys: Keys
        with _ENVIRONMENT_LOCK:
            self._settings = AwsSettings(choices, warn=warn)
            with self._explain_errors():
                self._store = self._open()

    def _open(self) -> S3Store:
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
                self._location.bucket,
                prefix=self._location.prefix or None,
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
        return str(self._location)

    def get(self, name: str) -> bytes | None:
        return self._read(lambda: bytes(self._store.get(name).bytes()))

    def get_range(self, name: str, *, offset: int, size: int) -> bytes | None:
        def get_range() -> bytes:
            try:
                return bytes(self._store.get_range(name, start=offset, length=size))
            except BaseError as error:
                if (status := _STATUS.search(str(error))) and status[1] == "416":  # The object ends before the offset.
                    return b""
                raise

        return self._read(get_range)

    def _read(self, request: Callable[[], bytes]) -> bytes | None:
        def read() -> bytes | None:
            try:
                return request()
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None

        return self._call(read)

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

    def list_folders(self, folder: str) -> set[str]:
        found = self._call(lambda: self._store.list_with_delimiter(folder))
        return {prefix.rstrip("/").rpartition("/")[2] for prefix in found["common_prefixes"]}

    def remove_folder(self, folder: str) -> None:
        """A bucket has no empty folders."""

    def _call(self, request: Callable[[], T]) -> T:
        with self._explain_errors():
            self._renew_keys()
            return request()

    @contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except StorageError as error:
            raise StorageError(f"{self}: {error}", error.failure) from None
        except (BaseError, OSError, ValueError) as error:
            raise StorageError(f"{self}: {self._explain(str(error))}", _classify(str(error))) from None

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


def _classify(text: str) -> Failure:
    status = _STATUS.search(text)
    if status is None:
        return "unreachable" if _NETWORK_ERROR.search(text) else "lasting"
    code = found[1] if (found := _S3_ERROR.search(text)) else ""
    if status[1] == "429" or code in _THROTTLED_CODES:
        return "throttled"
    return "passing" if status[1] in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES else "lasting"
