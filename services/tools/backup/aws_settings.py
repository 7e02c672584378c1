"""Finds the credentials, the region and the endpoint for S3 with botocore, the library of Amazon's own tools.

Unlike those tools, it takes an empty variable for unset, and asks a metadata service only if the command line says so.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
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

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.linux.process import create_memory_file, format_descriptor_path
from natsfleet.shared.wire.text_files import TextEncodingError, decode_text
from natsfleet.tools.backup.manifest import printable
from natsfleet.tools.command import progress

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


class CredentialsError(CommandError):
    """There are no keys. If it `is_transient`, the service that hands them out has failed for a passing reason."""

    def __init__(self, text: str, *, is_transient: bool) -> None:
        super().__init__(text)
        self.is_transient = is_transient


class UnreachableError(CommandError):
    """The service that hands out the keys has not answered."""


class AwsSettings:
    """Reads this process's variables and the profile. Empty texts stand for the defaults. Raises CommandError."""

    def __init__(self, *, allows_instance_role: bool) -> None:
        _tidy_variables()
        with _explain_errors():
            session = Session()
            _read_files(session)
            profile = session.get_scoped_config()
            self.region: Final[str] = (
                os.environ.get("AWS_REGION") or session.get_config_variable("region") or DEFAULT_REGION
            )
            self.endpoint: Final = _find_endpoint(session)
            self.ca_bundle: Final[str] = session.get_config_variable("ca_bundle") or ""
            checksums = session.get_config_variable("request_checksum_calculation")
            self.sends_checksums: Final[bool] = checksums.lower() != "when_required"
            if "role_session_name" not in profile:
                os.environ.setdefault("AWS_ROLE_SESSION_NAME", "natsfleet")
            self._credentials = _find_credentials(session, self.region, allows_instance_role=allows_instance_role)

    def fetch_keys(self) -> Keys:
        """Return the current keys, which are renewed before they expire. Raise CommandError."""
        with _explain_errors():
            frozen = self._credentials.get_frozen_credentials()
            keys = Keys(frozen.access_key, frozen.secret_key, frozen.token or None)
            if not re.fullmatch(r"[!-~]+", keys.access_key + (keys.token or "")):
                raise CommandError("the AWS access key ID or the session token has a character that no key has")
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
        raise CommandError("S3 needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")


def _read_files(session: Session) -> None:
    """botocore passes over a file that it cannot read, and would then use another identity or another server."""
    for variable in ("config_file", "credentials_file"):
        path = os.path.expanduser(session.get_config_variable(variable))
        try:
            text = decode_text(Path(path).read_bytes())
        except (FileNotFoundError, NotADirectoryError):
            continue
        except TextEncodingError as error:
            raise CommandError(f"{path}: {error}") from None
        except OSError as error:
            # A service with credentials of its own often inherits the HOME of another user, and needs no profile.
            if "AWS_ACCESS_KEY_ID" not in os.environ and "AWS_WEB_IDENTITY_TOKEN_FILE" not in os.environ:
                raise CommandError(f"{path} cannot be read: {error.strerror}") from None
            progress(f"  warning: {path} cannot be read, so its settings are not used: {error.strerror}")
        else:
            session.set_config_variable(variable, _copy_profiles(text, path))


def _copy_profiles(text: str, path: str) -> str:
    """Return the path of a copy in plain UTF-8, since botocore refuses a byte order mark and takes only paths."""
    copy = format_descriptor_path(create_memory_file())
    Path(copy).write_text(text)
    try:
        raw_config_parse(copy)
    except exceptions.ConfigParseError:
        raise CommandError(
            f"{path} must have [sections] and lines of the form key = value, and repeat no section or key"
        ) from None
    return copy


def _find_endpoint(session: Session) -> str:
    if session.get_config_variable("ignore_configured_endpoint_urls"):
        return ""
    endpoint: str = ConfiguredEndpointProvider(session.full_config, session.get_scoped_config(), "s3").provide() or ""
    if endpoint and not _URL.fullmatch(endpoint):
        raise CommandError(
            "AWS_ENDPOINT_URL or the profile's endpoint_url must be http://HOST[:PORT] or https://HOST[:PORT]"
        )
    return endpoint


def _find_credentials(session: Session, region: str, *, allows_instance_role: bool) -> Credentials:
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
    if not allows_instance_role:
        for name in _METADATA_PROVIDERS:
            # Removing a provider would not do, because a profile's `credential_source` reaches it by another way.
            resolver.get_provider(name).load = _refuse_metadata_service
    if (credentials := session.get_credentials()) is not None:
        return credentials
    if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise CommandError("--instance-role needs the metadata service, which AWS_EC2_METADATA_DISABLED turns off")
    raise CommandError("--instance-role has found no metadata service, or the instance has no role")


def _refuse_metadata_service() -> NoReturn:
    raise CommandError(
        "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile with credentials of its own, "
        "a web identity token or --instance-role"
    )


def _require_https(request: AWSPreparedRequest, **_: object) -> None:
    if not request.url.startswith("https://"):
        raise CommandError(
            "tokens and temporary keys are exchanged only over HTTPS; "
            "set AWS_ENDPOINT_URL_STS or AWS_ENDPOINT_URL_SSO to an https:// URL"
        )


@contextmanager
def _explain_errors() -> Iterator[None]:
    """Turn botocore's errors into CommandError, without the content of a file or the output of a process."""
    try:
        yield
    except exceptions.ProfileNotFound as error:
        raise CommandError(f"there is no AWS profile {printable(error.kwargs['profile'])}") from None
    except exceptions.ClientError as error:
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        is_transient = status == 429 or status >= 500 or error.response["Error"].get("Code") in _TRANSIENT_CODES
        raise CredentialsError(printable(str(error)), is_transient=is_transient) from None
    except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
        raise UnreachableError(printable(str(error).strip())) from None
    except (exceptions.BotoCoreError, OSError) as error:
        raise CredentialsError(printable(str(error).strip()), is_transient=False) from None
    except ResponseParserError:
        # Its text has the response, which can hold a secret.
        raise CommandError("the response of the token service is not XML, or is incomplete") from None
    except EOFError:
        raise CommandError("the AWS profile needs an MFA code, and there is no input to read it from") from None
    except (ValueError, TypeError, AttributeError, LookupError, RuntimeError) as error:
        # botocore checks little of what it reads, so these are what a mistake in it raises.
        raise CommandError(
            "the AWS profile is malformed, the token service has sent no keys, or a credential_process has printed no "
            "JSON with Version, AccessKeyId, SecretAccessKey and at most an Expiration with a zone "
            f"({type(error).__name__}: {printable(str(error))})"
        ) from None
