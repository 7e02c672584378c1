"""The order in which the variables and a profile give the settings for S3. Nothing here sends a request."""

import pytest

from services.shared.client.errors import CommandError
from services.tools.backup.aws_settings import InstanceRole, Keys, Process, find_settings

KEYS = {"AWS_ACCESS_KEY_ID": "VARIABLE", "AWS_SECRET_ACCESS_KEY": "secret"}
WEB_IDENTITY = {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": "role"}
FILE_KEYS = "aws_access_key_id = FILE\naws_secret_access_key = secret\n"
ENDPOINT = "[default]\nendpoint_url = https://profile.invalid\n"
SERVICES = f"""{ENDPOINT}services = own
[services own]
s3 =
  endpoint_url = https://s3.invalid
sts =
  endpoint_url = https://sts.invalid
"""


@pytest.fixture
def find(tmp_path):
    def find(config="", credentials="", **variables):
        (tmp_path / ".aws").mkdir(exist_ok=True)
        (tmp_path / ".aws/config").write_text(config)
        (tmp_path / ".aws/credentials").write_text(credentials)
        return find_settings({"HOME": str(tmp_path)} | variables, allows_instance_role=True)

    return find


@pytest.mark.parametrize("credentials", [KEYS, WEB_IDENTITY], ids=["keys", "web identity"])
def test_credentials_in_the_environment_leave_the_profile_in_force(find, credentials):
    config = f"{ENDPOINT}region = eu-west-1\nca_bundle = ca.pem\nrequest_checksum_calculation = when_required\n"
    assert find(config + "sso_session = unused", **credentials)[1:] == (
        "eu-west-1",
        "https://profile.invalid",
        "ca.pem",
        False,
    )
    assert find(config, **credentials, AWS_DEFAULT_REGION="second").region == "second"
    assert find(config, **credentials, AWS_DEFAULT_REGION="second", AWS_REGION="first").region == "first"


@pytest.mark.parametrize(
    ("config", "variables", "s3", "sts"),
    [
        (ENDPOINT, {}, "profile", "profile"),
        (SERVICES, {}, "s3", "sts"),
        (SERVICES, {"AWS_ENDPOINT_URL": " ", "AWS_ENDPOINT_URL_S3": ""}, "s3", "sts"),
        (SERVICES.partition("sts =")[0], {}, "s3", "profile"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid"}, "all", "all"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid", "AWS_ENDPOINT_URL_S3": "https://a.invalid"}, "a", "all"),
        (SERVICES, {"AWS_ENDPOINT_URL": "https://all.invalid", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "True"}, "", ""),
        (ENDPOINT + "ignore_configured_endpoint_urls = true", {}, "", ""),
    ],
)
def test_order_of_endpoints(find, config, variables, s3, sts):
    settings = find(config, **WEB_IDENTITY, **variables)
    expected = [name and f"https://{name}.invalid" for name in (s3, sts)]
    assert [settings.endpoint, settings.credentials.sts_endpoint] == expected


def test_order_of_credentials(find):
    process, keys = "[default]\ncredential_process = print-keys\n", f"[default]\n{FILE_KEYS}"
    web_identity = process + "web_identity_token_file = token\nrole_arn = role\n"
    assert find(web_identity, keys, **KEYS).credentials == Keys("VARIABLE", "secret")
    assert find(web_identity, keys).credentials[:2] == ("token", "role")
    assert find(process, keys).credentials == Keys("FILE", "secret")
    assert find(process + FILE_KEYS).credentials == Process("print-keys")
    assert find(keys).credentials == Keys("FILE", "secret")


def test_keys_and_their_token_come_from_one_place(find):
    with_token = f"[default]\n{FILE_KEYS}aws_session_token = other\n"
    assert find(with_token, **KEYS).credentials == Keys("VARIABLE", "secret")
    assert find(with_token, f"[default]\n{FILE_KEYS}", AWS_SESSION_TOKEN="other").credentials == Keys("FILE", "secret")


def test_either_variable_names_the_profile(find):
    config = "[profile a]\nregion = a\n[profile b]\nregion = b\n"
    assert find(config, AWS_DEFAULT_PROFILE="b", AWS_PROFILE="").region == "b"
    assert find(config, AWS_DEFAULT_PROFILE="b", AWS_PROFILE="a").region == "a"


def test_profile_names_the_metadata_service(find):
    config = "[default]\nec2_metadata_service_endpoint = http://metadata.invalid/\n"
    assert find(config).credentials == InstanceRole("http://metadata.invalid")


def test_only_credentials_in_the_environment_get_past_an_unreadable_file(find, tmp_path, capfd):
    (tmp_path / "loop").symlink_to("loop")
    assert find(**KEYS, HOME="/dev/null").credentials == Keys("VARIABLE", "secret")
    assert find(**KEYS, HOME=str(tmp_path / "loop")).credentials == Keys("VARIABLE", "secret")
    assert "loop/.aws/config cannot be read" in capfd.readouterr().out
    with pytest.raises(CommandError, match="loop cannot be read"):
        find("", f"[default]\n{FILE_KEYS}", AWS_CONFIG_FILE=str(tmp_path / "loop"))


@pytest.mark.parametrize(
    ("config", "variables", "cause"),
    [
        ("", KEYS | {"AWS_PROFILE": "typo"}, "there is no AWS profile typo"),
        ("[default]\nservices = typo", KEYS, r"has no section \[services typo\]"),
        ("[default]\nservices = a\n[services a]\ns3 = https://s3.invalid", KEYS, "needs indented lines"),
        ("[default]\nendpoint_url = host:1", KEYS, "endpoint_url in the AWS profile default must be http"),
        ("[default]\naws_access_key_id = HALF", {}, "aws_secret_access_key in the AWS profile default, or neither"),
        ("", WEB_IDENTITY | {"AWS_ENDPOINT_URL": "http://s3.invalid"}, "only over HTTPS; set AWS_ENDPOINT_URL_STS"),
        ("", {"AWS_EC2_METADATA_DISABLED": "true"}, "AWS_EC2_METADATA_DISABLED"),
    ],
)
def test_mistakes_are_named(find, config, variables, cause):
    with pytest.raises(CommandError, match=cause):
        find(config, **variables)
