"""Reads a profile from the two files that Amazon's tools share, `~/.aws/config` and `~/.aws/credentials`."""

from __future__ import annotations

import configparser
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from services.shared.client.errors import CommandError
from services.shared.wire.text_files import TextEncodingError, decode_text
from services.tools.backup.manifest import printable
from services.tools.command import progress

Section: TypeAlias = Mapping[str, str]

_CREDENTIAL_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE")


class Profile(NamedTuple):
    """A profile's section in each file, and the `services` section that it names. The name is fit for printing."""

    name: str
    config: Section
    credentials: Section
    services: Section

    @property
    def settings(self) -> Section:
        return {**self.config, **self.credentials}

    def find_service_endpoint(self, service: str) -> str:
        lines = [line.partition("=") for line in self.services.get(service, "").splitlines() if line]
        if not all(equals for _, equals, _ in lines):
            raise CommandError(
                f"{service} in the services of the AWS profile {self.name} needs indented lines of the form key = value"
            )
        return {key.strip(): text.strip() for key, _, text in lines}.get("endpoint_url", "")


def read_profile(variables: Mapping[str, str], *, home: str) -> Profile:
    """`variables` are those that are set. Raise CommandError if they name a profile that does not exist."""
    chosen = variables.get("AWS_PROFILE") or variables.get("AWS_DEFAULT_PROFILE")
    name, folder = chosen or "default", f"{home or '~'}/.aws"
    # A service with credentials of its own often inherits the HOME of another user, and needs no profile.
    read = partial(_read_sections, is_needed=variables.keys().isdisjoint(_CREDENTIAL_VARIABLES))
    configs = read(variables.get("AWS_CONFIG_FILE", f"{folder}/config"))
    credentials = read(variables.get("AWS_SHARED_CREDENTIALS_FILE", f"{folder}/credentials")).get(name)
    config = configs.get(f"profile {name}")
    if name == "default" and name in configs:
        config = {**configs[name], **(config or {})}
    if chosen and config is None and credentials is None:
        raise CommandError(f"there is no AWS profile {printable(name)}")
    profile = Profile(printable(name), config or {}, credentials or {}, services={})
    if not (services := profile.settings.get("services")):
        return profile
    if f"services {services}" not in configs:
        raise CommandError(
            f"the AWS config file has no section [services {printable(services)}], which the profile {profile.name} names"
        )
    return profile._replace(services=configs[f"services {services}"])


def _read_sections(path: str, *, is_needed: bool) -> dict[str, Section]:
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read_string(decode_text(Path(os.path.expanduser(path)).read_bytes()).replace("\r\n", "\n"))
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except OSError as error:
        if is_needed:
            raise CommandError(f"{path} cannot be read: {error.strerror}") from None
        progress(f"  warning: {path} cannot be read, so its settings are not used: {error.strerror}")
        return {}
    except (configparser.Error, TextEncodingError):  # their texts would show a part of the file
        raise CommandError(f"{path} is not a text file with [sections] and lines of the form key = value") from None
    return {" ".join(name.split()): dict(parser[name]) for name in parser.sections()}
