"""Finds the credentials, the region and the endpoint for S3, in the order of Amazon's own tools.

Each setting comes from its variable or else from the profile, wherever the credentials come from.
Unlike those tools, it takes an empty variable for unset, and asks a metadata service only if the command line says so.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypeAlias

import msgspec

from services.shared.client.errors import CommandError
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json
from services.tools.backup.aws_profile import Profile, read_profile

PROCESS_TIMEOUT_S: Final = 60
_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", re.ASCII)


class Keys(msgspec.Struct, frozen=True, rename="pascal"):
    """Access keys, in the form in which a `credential_process` prints them."""

    access_key_id: str
    secret_access_key: str
    session_token: str | None = None
    expiration: datetime | None = None

    @property
    def expiration_utc(self) -> datetime | None:
        """A time without an offset is taken for UTC."""
        if self.expiration is None:
            return None
        return self.expiration.replace(tzinfo=self.expiration.tzinfo or UTC).astimezone(UTC)


class WebIdentity(NamedTuple):
    token_file: str
    role_arn: str
    session_name: str
    sts_endpoint: str


class Process(NamedTuple):
    """A command that prints keys."""

    command: str

    def run(self) -> Keys:
        """Its output is never repeated, because it has secrets. Its error output goes to ours."""
        try:
            words = shlex.split(self.command)
            done = subprocess.run(words, stdout=subprocess.PIPE, timeout=PROCESS_TIMEOUT_S, check=True)
            return _check_keys(decode_json(done.stdout, Keys))
        except subprocess.CalledProcessError as error:
            cause = f"has exited with {error.returncode}"
        except subprocess.TimeoutExpired:
            cause = f"has not finished within {PROCESS_TIMEOUT_S} s"
        except InvalidJsonError:
            cause = "has printed no JSON with AccessKeyId and SecretAccessKey"
        except (OSError, ValueError) as error:
            cause = f"cannot be started: {error}"
        raise CommandError(f"the profile's credential_process {cause}")


class InstanceRole(NamedTuple):
    """The role of the EC2 instance or of the container. An empty endpoint stands for Amazon's, and None for none."""

    metadata_endpoint: str | None


Credentials: TypeAlias = Keys | WebIdentity | Process | InstanceRole


class AwsSettings(NamedTuple):
    """Empty texts stand for the defaults."""

    credentials: Credentials
    region: str
    endpoint: str
    ca_bundle: str
    sends_checksums: bool


class _Setting(NamedTuple):
    """A value, which is empty if it is not set, and its place for an error message."""

    text: str
    place: str


class _Sources(NamedTuple):
    """The `AWS_` variables that are not empty, and the profile."""

    variables: Mapping[str, str]
    profile: Profile

    def get_variable(self, name: str) -> _Setting:
        return _Setting(self.variables.get(name, ""), name)

    def find(self, key: str) -> _Setting:
        """Return a setting whose variable is `AWS_` and its key in capitals."""
        in_profile = _Setting(self.profile.settings.get(key, ""), f"{key} in the AWS profile {self.profile.name}")
        return _choose(self.get_variable(f"AWS_{key.upper()}"), in_profile)

    def find_endpoint(self, service: str) -> str:
        """Both variables come before the profile. In each place, the service's own endpoint comes first."""
        if self.find("ignore_configured_endpoint_urls").text.lower() == "true":
            return ""
        place = f"the endpoint_url of {service} in the services of the AWS profile {self.profile.name}"
        return _check_url(
            _choose(
                self.get_variable(f"AWS_ENDPOINT_URL_{service.upper()}"),
                self.get_variable("AWS_ENDPOINT_URL"),
                _Setting(self.profile.find_service_endpoint(service), place),
                self.find("endpoint_url"),
            )
        )


def find_settings(environ: Mapping[str, str], *, allows_instance_role: bool) -> AwsSettings:
    """Raise CommandError if there are no credentials, or if a setting is wrong."""
    variables = {name: text.strip() for name, text in environ.items() if name.startswith("AWS_") and text.strip()}
    sources = _Sources(variables, read_profile(variables, home=environ.get("HOME", "")))
    credentials = _find_credentials(sources)
    if credentials is None and not allows_instance_role:
        raise CommandError(
            "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile, a web identity token or --instance-role"
        )
    return AwsSettings(
        credentials or _find_instance_role(sources),
        region=_choose(*map(sources.get_variable, ("AWS_REGION", "AWS_DEFAULT_REGION")), sources.find("region")).text,
        endpoint=sources.find_endpoint("s3"),
        ca_bundle=sources.find("ca_bundle").text,
        sends_checksums=sources.find("request_checksum_calculation").text.lower() != "when_required",
    )


def _choose(*settings: _Setting) -> _Setting:
    return next((each for each in settings if each.text), settings[-1])


def _find_credentials(sources: _Sources) -> Credentials | None:
    profile = sources.profile
    variables = {name.lower(): text for name, text in sources.variables.items() if name.isupper()}
    if found := _find_keys(variables, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY") or _find_web_identity(sources):
        return found
    if "role_arn" in profile.settings or any(key.startswith("sso_") for key in profile.settings):
        raise CommandError(
            f"the AWS profile {profile.name} assumes a role or uses SSO; use another profile that has "
            f"`credential_process = aws configure export-credentials --profile {profile.name}`"
        )
    names = f"aws_access_key_id and aws_secret_access_key in the AWS profile {profile.name}"
    if keys := _find_keys(profile.credentials, names):
        return keys
    if command := profile.settings.get("credential_process"):
        return Process(command)
    return _find_keys(profile.config, names)


def _find_keys(place: Mapping[str, str], names: str) -> Keys | None:
    """A token belongs to its keys, so all three come from one place."""
    key, secret = place.get("aws_access_key_id"), place.get("aws_secret_access_key")
    if key and secret:
        return _check_keys(Keys(key, secret, place.get("aws_session_token") or None))
    if key or secret:
        raise CommandError(f"S3 needs both {names}, or neither")
    return None


def _find_web_identity(sources: _Sources) -> WebIdentity | None:
    if not (token_file := sources.find("web_identity_token_file").text):
        return None
    if not (role_arn := sources.find("role_arn").text):
        raise CommandError("a web identity token needs AWS_ROLE_ARN, or role_arn in the profile")
    if (endpoint := sources.find_endpoint("sts")).startswith("http://"):
        raise CommandError(
            f"a web identity token is sent only over HTTPS; set AWS_ENDPOINT_URL_STS to another URL than {endpoint}"
        )
    return WebIdentity(token_file, role_arn, sources.find("role_session_name").text or "natsfleet", endpoint)


def _find_instance_role(sources: _Sources) -> InstanceRole:
    if sources.get_variable("AWS_EC2_METADATA_DISABLED").text.lower() != "true":
        return InstanceRole(_check_url(sources.find("ec2_metadata_service_endpoint")).rstrip("/"))
    if not any(name.startswith("AWS_CONTAINER_CREDENTIALS_") for name in sources.variables):
        raise CommandError("--instance-role needs the metadata service, which AWS_EC2_METADATA_DISABLED turns off")
    return InstanceRole(None)


def _check_url(setting: _Setting) -> str:
    if setting.text and not _URL.fullmatch(setting.text):
        raise CommandError(f"{setting.place} must be http://HOST[:PORT] or https://HOST[:PORT]")
    return setting.text


def _check_keys(keys: Keys) -> Keys:
    if not re.fullmatch(r"[!-~]+", keys.access_key_id + (keys.session_token or "")):
        raise CommandError("AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a character that no key has")
    return keys
