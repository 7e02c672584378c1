"""The order in which the variables and a profile give the settings for S3. Requests go only to the mock."""

import json
import os
from unittest import mock

import pytest

from natsfleet.shared.object_storage.aws_settings import AwsChoices, AwsSettings, Keys
from natsfleet.shared.object_storage.storage import StorageError
from tests.kit.aws_mock import WEB_TOKEN

KEYS = {"AWS_ACCESS_KEY_ID": "VARIABLE", "AWS_SECRET_ACCESS_KEY": "secret"}
WEB_IDENTITY = {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": "arn:aws:iam::1:role/backup"}
FILE_KEYS = "aws_access_key_id = FILE\naws_secret_access_key = secret\n"
ENDPOINT = "[default]\nendpoint_url = https://profile.invalid\n"
SERVICES = f"""{ENDPOINT}services = own
[services own]
s3 =
  endpoint_url = https://s3.invalid
"""


@pytest.fixture
def find(aws, tmp_path, monkeypatch):
    """Return a function that gives the settings and their first keys. The variables name no endpoint for S3."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "token").write_text(WEB_TOKEN)
    (tmp_path / ".aws").mkdir()
    del os.environ["AWS_ENDPOINT_URL"]

    def find(config="", credentials="", **variables):
        (tmp_path / ".aws/config").write_text(config)
        (tmp_path / ".aws/credentials").write_text(credentials)
        with mock.patch.dict(os.environ, variables):
            settings = AwsSettings(AwsChoices(allows_instance_role=True), warn=print)
            settings.keys = settings.fetch_keys()
        return settings

    return find


@pytest.mark.parametrize("credentials", [KEYS, WEB_IDENTITY], ids=["keys", "web identity"])
def test_credentials_in_the_environment_leave_the_profile_in_force(find, credentials):
    ca_file = os.environ.pop("AWS_CA_BUNDLE")
    config = f"{ENDPOINT}region = eu-west-1\nca_bundle = {ca_file}\nrequest_checksum_calculation = when_required\n"
    found = find(config + "role_arn = arn:aws:iam::1:role/unused\nsource_profile = unused", **credentials)
    assert (found.region, found.endpoint) == ("eu-west-1", "https://profile.invalid")
    assert (found.ca_bundle, found.sends_checksums) == (ca_file, False)
    assert find(config, **credentials, AWS_DEFAULT_REGION="second").region == "second"
    assert find(config, **credentials, AWS_DEFAULT_REGION="second", AWS_REGION="first").region == "first"


@pytest.mark.parametrize(
    ("config", "variables", "host"),
    [
        (ENDPOINT, {}, "profile"),
        (SERVICES, {}, "s3"),
        (SERVICES, {"AWS_ENDPOINT_URL": " ", "AWS_ENDPOINT_URL_S3": ""}, "s3"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid"}, "all"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid", "AWS_ENDPOINT_URL_S3": "https://a.invalid"}, "a"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "True"}, ""),
        (ENDPOINT + "ignore_configured_endpoint_urls = true", {}, ""),
    ],
)
def test_order_of_endpoints(find, config, variables, host):
    assert find(config, **KEYS, **variables).endpoint == (host and f"https://{host}.invalid")


def test_profile_names_the_token_service(find):
    config = f"{SERVICES}sts =\n  endpoint_url = {os.environ.pop('AWS_ENDPOINT_URL_STS')}\n"
    assert find(config, **WEB_IDENTITY).keys.access_key == "WEB"


def test_order_of_credentials(find):
    printed = json.dumps({"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "secret"})
    process, keys = f"[default]\ncredential_process = echo '{printed}'\n", f"[default]\n{FILE_KEYS}"
    web_identity = process + "web_identity_token_file = token\nrole_arn = arn:aws:iam::1:role/backup\n"
    assert find(web_identity, keys, **KEYS).keys.access_key == "VARIABLE"
    assert find(web_identity, keys).keys.access_key == "WEB"
    assert find(process, keys).keys.access_key == "FILE"
    assert find(process + FILE_KEYS).keys.access_key == "PROCESS"
    assert find(keys).keys.access_key == "FILE"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_profiles_may_be_saved_as_windows_saves_them(find, tmp_path, encoding):
    (tmp_path / "saved").write_text(f"[default]\n{FILE_KEYS}", encoding=encoding, newline="\r\n")
    assert find(AWS_SHARED_CREDENTIALS_FILE="saved").keys == Keys("FILE", "secret", None)


def test_keys_and_their_token_come_from_one_place(find):
    with_token = f"[default]\n{FILE_KEYS}aws_session_token = other\n"
    assert find(with_token, **KEYS).keys == Keys("VARIABLE", "secret", None)
    assert find(with_token, f"[default]\n{FILE_KEYS}", AWS_SESSION_TOKEN="other").keys == Keys("FILE", "secret", None)


def test_either_variable_names_the_profile(find):
    config = "[profile a]\nregion = a\n[profile b]\nregion = b\n"
    assert find(config, **KEYS, AWS_DEFAULT_PROFILE="b", AWS_PROFILE="").region == "b"
    assert find(config, **KEYS, AWS_DEFAULT_PROFILE="b", AWS_PROFILE="a").region == "a"


def test_profile_names_the_metadata_service(find):
    config = f"[default]\nec2_metadata_service_endpoint = {os.environ.pop('AWS_EC2_METADATA_SERVICE_ENDPOINT')}/\n"
    assert find(config).keys.access_key == "INSTANCE"


def test_only_credentials_in_the_environment_get_past_an_unreadable_file(find, tmp_path, capfd):
    (tmp_path / "loop").symlink_to("loop")
    assert find(**KEYS, HOME="/dev/null").keys.access_key == "VARIABLE"
    assert find(**KEYS, HOME=str(tmp_path / "loop")).keys.access_key == "VARIABLE"
    assert "loop/.aws/config cannot be read" in capfd.readouterr().out
    with pytest.raises(StorageError, match="loop cannot be read"):
        find("", f"[default]\n{FILE_KEYS}", AWS_CONFIG_FILE=str(tmp_path / "loop"))


@pytest.mark.parametrize(
    ("config", "variables", "cause"),
    [
        ("", KEYS | {"AWS_PROFILE": "typo"}, "there is no AWS profile typo"),
        ("[default]\nservices = typo", KEYS, '"typo" services configuration does not exist'),
        ("[default]\nservices = a\n[services a]\ns3 = https://s3.invalid", KEYS, "profile is malformed"),
        ("[default]\nendpoint_url = host:1", KEYS, "endpoint_url must be http"),
        ("[default]\naws_access_key_id = HALF", {}, "missing: aws_secret_access_key"),
        ("region = a", KEYS, r".aws/config must have \[sections\]"),
        ("", {"AWS_EC2_METADATA_DISABLED": "true"}, "AWS_EC2_METADATA_DISABLED"),
    ],
)
def test_mistakes_are_named(find, config, variables, cause):
    with pytest.raises(StorageError, match=cause):
        find(config, **variables)


def test_token_is_not_sent_without_tls(find, aws):
    with pytest.raises(StorageError, match="only over HTTPS; set AWS_ENDPOINT_URL_STS"):
        find(**WEB_IDENTITY, AWS_ENDPOINT_URL_STS=aws.environment["AWS_ENDPOINT_URL"])
