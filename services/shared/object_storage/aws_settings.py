"""Finds the credentials, the region and the endpoint for S3 with botocore, the library of Amazon's own tools.

Unlike those tools, it takes an empty variable for unset, and asks a metadata service only if the operator says so.
"""

from __future__ import annotations

import os
import re
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from botocore import exceptions
from botocore.awsrequest import AWSPreparedRequest
from botocore.config import Config
from botocore.configloader import raw_config_parse
from botocore.configprovider import ConfiguredEndpointProvider
from botocore.credentials import Credentials, create_credential_resolver
from botocore.parsers import ResponseParserError
from botocore.session import Session

from natsfleet.shared.linux.process import create_memory_file, format_descriptor_path
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text

DEFAULT_REGION: Final = "us-east-1"
CONNECT_TIMEOUT_S: Final = 5
_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", re.ASCII)
_METADATA_PROVIDERS: Final = ("container-role", "iam-role")
_OBSOLETE_PROVIDERS: Final = ("ec2-credentials-file", "boto-config")
_TRANSIENT_CODES: Final = ("IDPCommunicationError", "Throttling")


class Keys(NamedTuple):
    access_key: str
    secret_key: str
    token: str | None


class AwsChoices(NamedTuple):
    """What the operator has chosen besides the variables. A text that is not empty overrides them and the profile.

    `role_option` is what messages call the option that sets `allows_instance_role`.
    """

    allows_instance_role: bool = False
    role_option: str = "--instance-role"
    profile: str = ""
    endpoint: str = ""
    region: str = ""


class AwsSettings:
    """Reads this process's variables and the profile. Empty texts stand for the defaults. Raises StorageError."""

    def __init__(self, choices: AwsChoices, *, warn: Callable[[str], None]) -> None:
        _tidy_variables()
        with _explain_errors():
            self._session = session = Session(profile=choices.profile or None)
            _read_files(session, warn)
            profile = session.get_scoped_config()
            region = choices.region or os.environ.get("AWS_REGION") or session.get_config_variable("region")
            self.region: Final[str] = region or DEFAULT_REGION
            self.endpoint: Final = choices.endpoint or _find_endpoint(session)
            self.ca_bundle: Final[str] = session.get_config_variable("ca_bundle") or ""
            checksums = session.get_config_variable("request_checksum_calculation")
            self.sends_checksums: Final[bool] = checksums.lower() != "when_required"
            if "role_session_name" not in profile:
                os.environ.setdefault("AWS_ROLE_SESSION_NAME", "natsfleet")
            self._credentials = _find_credentials(session, self.region, choices)

    def fetch_keys(self) -> Keys:
        """Return the current keys, which are renewed before they expire. Raise StorageError."""
        with _explain_errors():
            frozen = self._credentials.get_frozen_credentials()
            keys = Keys(frozen.access_key, frozen.secret_key, frozen.token or None)
            if not re.fullmatch(r"[!-~]+", keys.access_key + (keys.token or "")):
                raise StorageError("the AWS access key ID or the session token has a character that no key has")
        return keys


def _tidy_variables() -> None:
    """botocore reads the environment by itself, in many places."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        if text := os.environ[name].strip():
            os.environ[name] = text
        else:
            del os.environ[name]
    if "AWS_PROFILE" in os.environ:
        os.environ.pop("AWS_DEFAULT_PROFILE", None)
    if ("AWS_ACCESS_KEY_ID" in os.environ) != ("AWS_SECRET_ACCESS_KEY" in os.environ):
        raise StorageError("S3 needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")


def _read_files(session: Session, warn: Callable[[str], None]) -> None:
    """botocore passes over a file that it cannot read, and would then use another identity or another server."""
    for variable in ("config_file", "credentials_file"):
        path = os.path.expanduser(session.get_config_variable(variable))
        try:
            text = decode_text(Path(path).read_bytes())
        except (FileNotFoundError, NotADirectoryError):
            continue
        except TextEncodingError as error:
            raise StorageError(f"{path}: {error}") from None
        except OSError as error:
            # A service with credentials of its own often inherits the HOME of another user, and needs no profile.
            if "AWS_ACCESS_KEY_ID" not in os.environ and "AWS_WEB_IDENTITY_TOKEN_FILE" not in os.environ:
                raise StorageError(f"{path} cannot be read: {error.strerror}") from None
            warn(f"{path} cannot be read, so its settings are not used: {error.strerror}")
        else:
            session.set_config_variable(variable, _copy_profiles(text, path, session))


def _copy_profiles(text: str, path: str, session: Session) -> str:
    """Return the path of a copy in plain UTF-8, since botocore refuses a byte order mark and takes only paths."""
    descriptor = create_memory_file("secret")
    weakref.finalize(session, os.close, descriptor)  # A server reads the settings again and again.
    copy = format_descriptor_path(descriptor)
    Path(copy).write_text(text)
    try:
        raw_config_parse(copy)
    except exceptions.ConfigParseError:
        raise StorageError(
            f"{path} must have [sections] and lines of the form key = value, and repeat no section or key"
        ) from None
    return copy


def _find_endpoint(session: Session) -> str:
    if session.get_config_variable("ignore_configured_endpoint_urls"):
        return ""
    endpoint: str = ConfiguredEndpointProvider(session.full_config, session.get_scoped_config(), "s3").provide() or ""
    if endpoint and not _URL.fullmatch(endpoint):
        raise StorageError(
            "AWS_ENDPOINT_URL or the profile's endpoint_url must be http://HOST[:PORT] or https://HOST[:PORT]"
        )
    return endpoint


def _find_credentials(session: Session, region: str, choices: AwsChoices) -> Credentials:
    # A profile's `defaults_mode = auto` would ask the metadata service for the region.
    session.set_default_client_config(Config(defaults_mode="standard", connect_timeout=CONNECT_TIMEOUT_S))
    session.set_config_variable("ec2_metadata_v1_disabled", True)
    session.register("before-send", _require_https)
    resolver = create_credential_resolver(session, region_name=region)
    session.register_component("credential_provider", resolver)
    for name in _OBSOLETE_PROVIDERS:
        resolver.remove(name)
    # A web identity in the variables comes before the profile's role.
    web_identity = resolver.get_provider("assume-role-with-web-identity")
    resolver.remove(web_identity.METHOD)
    resolver.insert_before("assume-role", web_identity)
    option = choices.role_option
    if not choices.allows_instance_role:
        for name in _METADATA_PROVIDERS:
            # Removing a provider would not do, because a profile's `credential_source` reaches it by another way.
            resolver.get_provider(name).load = partial(_refuse_metadata_service, option)
    if (credentials := session.get_credentials()) is not None:
        return credentials
    if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise StorageError(f"{option} needs the metadata service, which AWS_EC2_METADATA_DISABLED turns off")
    raise StorageError(f"{option} has found no metadata service, or the instance has no role")


def _refuse_metadata_service(option: str) -> NoReturn:
    raise StorageError(
        "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile with credentials of its own, "
        f"a web identity token or {option}"
    )


def _require_https(request: AWSPreparedRequest, **_: object) -> None:
    if not request.url.startswith("https://"):
        raise StorageError(
            "tokens and temporary keys are exchanged only over HTTPS; "
            "set AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL_SSO to an https:// URL"
        )


@contextmanager
def _explain_errors() -> Iterator[None]:
    """Turn botocore's errors into StorageError, without the content of a file or the output of a process."""
    try:
        yield
    except exceptions.ProfileNotFound as error:
        raise StorageError(f"there is no AWS profile {quote_unprintable(error.kwargs['profile'])}") from None
    except exceptions.ClientError as error:
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        is_transient = status == 429 or status >= 500 or error.response["Error"].get("Code") in _TRANSIENT_CODES
        raise StorageError(quote_unprintable(str(error)), "passing" if is_transient else "lasting") from None
    except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
        raise StorageError(quote_unprintable(str(error).strip()), "unreachable") from None
    except (exceptions.BotoCoreError, OSError) as error:
        raise StorageError(quote_unprintable(str(error).strip())) from None
    except ResponseParserError:
        # Its text has the response, which can hold a secret.
        raise StorageError("the response of the token service is not XML, or is incomplete") from None
    except EOFError:
        raise StorageError("the AWS profile needs an MFA code, and there is no input to read it from") from None
    except (ValueError, TypeError, AttributeError, LookupError, RuntimeError) as error:
        # botocore checks little of what it reads, so these are what a mistake in it raises.
        raise StorageError(
            "the AWS profile is malformed, the token service has sent no keys, or a credential_process has printed no "
            "JSON with Version, AccessKeyId, SecretAccessKey and at most an Expiration with a zone "
            f"({type(error).__name__}: {quote_unprintable(str(error))})"
        ) from None
