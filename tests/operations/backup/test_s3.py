"""S3's passing errors, Object Lock and the sources of credentials, against a mock."""

import hashlib
import json
import os
import signal
import time
import warnings
from datetime import datetime, timedelta, timezone
from functools import partial

import pytest
import trio

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.backup import retries
from natsfleet.tools.backup.options import open_bucket
from natsfleet.tools.backup.retries import OutageError
from tests.kit.aws_mock import SSO_TOKEN, WEB_TOKEN, Refusal
from tests.kit.dead_letters import read_payloads
from tests.kit.eventually import eventually, eventually_blocking
from tests.operations.backup.commands import Commands

KEYS = {"AWS_ACCESS_KEY_ID": "VARIABLE", "AWS_SECRET_ACCESS_KEY": "never-printed"}


@pytest.fixture
async def on_s3(commands, js, aws, tmp_path):
    """Return a function that gives the commands with some variables."""
    await js.create_stream("S")
    await js.publish("S.a", b"saved")
    return lambda **more: Commands(
        tmp_path, commands.server, location="s3://bucket/a", environment=aws.environment | more
    )


async def test_mock_intercepts_requests_for_other_hosts(on_s3, aws):
    """`localhost` is the mock too, but under a name that is not exempt from the proxy."""
    plain, secure = (
        aws.environment[f"AWS_ENDPOINT_URL{end}"].replace("127.0.0.1", "localhost") for end in ("", "_STS")
    )
    await on_s3(**KEYS, AWS_ENDPOINT_URL=secure).refusal("list")
    await on_s3(AWS_EC2_METADATA_SERVICE_ENDPOINT=plain).refusal("list", "--instance-role")
    assert set(aws.strays) == {secure.removeprefix("https://"), f"{plain}/latest/api/token"}
    aws.strays.clear()


@pytest.mark.parametrize("refusal", [Refusal(503, "SlowDown"), Refusal(400, "RequestTimeout"), Refusal(0)], ids=str)
async def test_passing_errors_are_outlasted(on_s3, js, aws, refusal):
    first_s = {}

    def refuse(method, key):
        if "/data/" in key and time.monotonic() < first_s.setdefault(method, time.monotonic()) + 2.5:
            return refusal

    aws.refuse = refuse
    assert "trying again for up to 180 s" in (await on_s3(**KEYS).run("backup"))["text"]
    await on_s3(**KEYS).run("restore", "--replace")
    assert await read_payloads(js, "S") == [b"saved"] and first_s.keys() == {"PUT", "GET"}


def test_retries_end_at_the_deadline_and_are_not_repeated_for_the_clean_up(aws, monkeypatch):
    monkeypatch.setattr(retries, "RETRY_FOR_S", 1.0)
    os.environ.update(KEYS)
    storage, requests = open_bucket("s3://bucket", allows_instance_role=False), []
    aws.refuse = lambda method, key: requests.append(method) or Refusal(400, "RequestTimeout")
    with pytest.raises(OutageError, match="RequestTimeout"):
        storage.put("a", b"")
    with pytest.raises(OutageError):
        storage.delete("a")
    assert requests.count("PUT") > 2 and requests.count("DELETE") == 1


async def test_lasting_errors_are_not_retried(on_s3, aws):
    aws.refuse = lambda method, key: Refusal(403, "AccessDenied") if "/data/" in key else None
    result = await on_s3(**KEYS).run("backup", fails=True)
    assert "AccessDenied" in result["error"] and "trying again" not in result["text"]
    assert "InvalidRequest" in await on_s3(**KEYS, AWS_REQUEST_CHECKSUM_CALCULATION="when_required").refusal("backup")


async def test_sigterm_ends_the_retries_and_releases_the_lock(on_s3, aws):
    aws.refuse = lambda method, key: Refusal(400, "RequestTimeout") if "/data/" in key else None
    commands = on_s3(**KEYS)
    async with commands.tool.running(*commands.arguments("backup")) as running:
        await eventually(lambda: "trying again" in running.text(), within_s=30)
        assert any("/locks/" in key for key in aws.objects)
        running.process.send_signal(signal.SIGTERM)
        assert await trio.to_thread.run_sync(running.process.wait, 30) == 143, running.text()
    assert list(aws.objects) == ["a/natsfleet-backup.json"] and "Traceback" not in running.text()


async def test_profiles(on_s3, aws, tmp_path):
    (folder := tmp_path / ".aws").mkdir()
    keys = json.dumps({"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "never-printed"})
    (folder / "config").write_text(
        "[default]\nregion = eu-west-1\ns3 =\n  addressing_style = path\n"
        f"[profile process]\ncredential_process = echo '{keys}'\n"
        "[profile failing]\ncredential_process = echo never-printed\n"
        "[profile sso]\nsso_session = company\nsso_role_name = backup\n"
    )
    text = "; comment\r\n[default]\r\naws_access_key_id=PROFILE\r\naws_secret_access_key = never%printed\r\n"
    (folder / "credentials").write_text(text, newline="")
    await on_s3().run("backup")
    assert (aws.access_keys, aws.regions) == ({"PROFILE"}, {"eu-west-1"})
    await on_s3(AWS_PROFILE="process").run("list")
    await on_s3(**KEYS, AWS_PROFILE="sso").run("list")
    assert aws.access_keys == {"PROFILE", "PROCESS", "VARIABLE"}
    for profile, cause in (
        ("failing", "has printed no JSON"),
        ("sso", "sso-session does not exist"),
        ("x", "no AWS profile x"),
    ):
        result = await on_s3(AWS_PROFILE=profile).run("list", fails=True)
        assert cause in result["error"] and "never-printed" not in result["text"]
    (folder / "credentials").write_text("never-printed")
    result = await on_s3().run("list", fails=True)
    assert "credentials must have [sections]" in result["error"] and "never-printed" not in result["text"]


async def test_profile_applies_beside_keys_in_the_environment(on_s3, aws, tmp_path):
    endpoint = aws.environment["AWS_ENDPOINT_URL"]
    (config := tmp_path / "config").write_text(
        f"[default]\nregion = eu-west-1\nservices = own\nendpoint_url = {endpoint}/unused\n"
        f"[services own]\ns3 =\n  endpoint_url = {endpoint}\n"
    )
    await on_s3(**KEYS, AWS_CONFIG_FILE=str(config)).run("backup")
    assert (aws.access_keys, aws.regions) == ({"VARIABLE"}, {"eu-west-1"})
    await on_s3(**KEYS, AWS_CONFIG_FILE=str(config), AWS_ENDPOINT_URL="").run("verify")


async def test_web_identity(on_s3, aws, tmp_path):
    (token := tmp_path / "token").write_text(WEB_TOKEN)
    commands = on_s3(AWS_WEB_IDENTITY_TOKEN_FILE=str(token), AWS_ROLE_ARN="arn:aws:iam::1:role/backup")
    await commands.run("backup")
    assert aws.access_keys == {"WEB"}
    (tmp_path / "config").write_text(
        f"[default]\nweb_identity_token_file = {token}\nrole_arn = arn:aws:iam::1:role/b\n"
    )
    await on_s3(AWS_CONFIG_FILE=str(tmp_path / "config")).run("list")
    token.write_text(WEB_TOKEN + "2")
    result = await commands.run("list", fails=True)
    assert "InvalidIdentityToken" in result["error"] and WEB_TOKEN not in result["text"]
    assert "AWS_ROLE_ARN" in await on_s3(AWS_WEB_IDENTITY_TOKEN_FILE=str(token)).refusal("list")
    assert aws.metadata_requests == 0


async def test_failures_of_the_token_service(on_s3, aws, tmp_path):
    (token := tmp_path / "token").write_text(WEB_TOKEN)
    commands = on_s3(
        AWS_WEB_IDENTITY_TOKEN_FILE=str(token), AWS_ROLE_ARN="arn:aws:iam::1:role/backup", AWS_MAX_ATTEMPTS="1"
    )
    aws.token_responses = [(503, "<ErrorResponse><Error><Code>ServiceUnavailable</Code></Error></ErrorResponse>")]
    assert "trying again for up to 180 s" in (await commands.run("backup"))["text"]
    aws.token_responses = [(200, "<Credentials><SecretAccessKey>never-printed</SecretAccessKey>")]
    result = await commands.run("list", fails=True)
    assert "is not XML" in result["error"] and "never-printed" not in result["text"]


def test_profile_with_mfa_needs_a_terminal(aws, tmp_path, monkeypatch):
    def find_no_input(*_, **__):
        raise EOFError

    monkeypatch.setattr("getpass._raw_input", find_no_input)
    (config := tmp_path / "config").write_text(
        "[default]\nrole_arn = arn:aws:iam::1:role/backup\nsource_profile = own\nmfa_serial = arn:aws:iam::1:mfa/a\n"
        "[profile own]\naws_access_key_id = OWN\naws_secret_access_key = secret\n"
    )
    os.environ["AWS_CONFIG_FILE"] = str(config)
    with warnings.catch_warnings(action="ignore"), pytest.raises(CommandError, match="needs an MFA code"):
        open_bucket("s3://bucket", allows_instance_role=False).get("a")


async def test_assumed_role(on_s3, aws, tmp_path):
    (config := tmp_path / "config").write_text(
        "[default]\nrole_arn = arn:aws:iam::1:role/backup\nsource_profile = own\ndefaults_mode = auto\n"
        "[profile own]\naws_access_key_id = OWN\naws_secret_access_key = never-printed\n"
        "[profile instance]\nrole_arn = arn:aws:iam::1:role/backup\ncredential_source = Ec2InstanceMetadata\n"
        "[profile container]\nrole_arn = arn:aws:iam::1:role/backup\ncredential_source = EcsContainer\n"
    )
    container = f"{aws.environment['AWS_ENDPOINT_URL']}/latest/role"
    variables = {"AWS_CONFIG_FILE": str(config), "AWS_CONTAINER_CREDENTIALS_FULL_URI": container}
    await on_s3(**variables).run("backup")
    for profile in ("instance", "container"):
        assert "--instance-role" in await on_s3(**variables, AWS_PROFILE=profile).refusal("list")
    assert (aws.role_signers, aws.metadata_requests) == (["OWN"], 0)
    for profile in ("instance", "container"):
        await on_s3(**variables, AWS_PROFILE=profile).run("list", "--instance-role")
    assert (aws.role_signers, aws.access_keys) == (["OWN", "INSTANCE", "INSTANCE"], {"ASSUMED"})


async def test_sso_login(on_s3, aws, tmp_path):
    (cache := tmp_path / ".aws/sso/cache").mkdir(parents=True)
    (tmp_path / ".aws/config").write_text(
        "[default]\nsso_session = company\nsso_account_id = 1\nsso_role_name = backup\n"
        "[sso-session company]\nsso_start_url = https://login.invalid\nsso_region = eu-west-1\n"
    )
    commands = on_s3()
    # botocore finds the cache when it is imported, so the command must start cold, which it does if it has input.
    run = partial(commands.tool.run, *commands.arguments("backup"), stdin=b"\n")
    assert "SSO Token" in (await run(fails=True)).err
    login = {"accessToken": SSO_TOKEN, "expiresAt": "2100-01-01T00:00:00Z"}
    (cache / f"{hashlib.sha1(b'company').hexdigest()}.json").write_text(json.dumps(login))
    await run()
    assert (aws.access_keys, aws.metadata_requests) == ({"SSO"}, 0)


async def test_instance_role_is_used_only_when_asked_for(on_s3, aws):
    assert "--instance-role" in await on_s3().refusal("backup")
    container = f"{aws.environment['AWS_ENDPOINT_URL']}/latest/role"
    assert "--instance-role" in await on_s3(AWS_CONTAINER_CREDENTIALS_FULL_URI=container).refusal("backup")
    assert "or neither" in await on_s3(AWS_ACCESS_KEY_ID="HALF").refusal("backup", "--instance-role")
    assert aws.metadata_requests == 0
    await on_s3().run("backup", "--instance-role")
    assert aws.access_keys == {"INSTANCE"}


async def test_empty_variables_count_as_unset(on_s3, aws, tmp_path):
    names = ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "REGION", "ENDPOINT_URL_S3", "REQUEST_PAYER")
    empty = {f"AWS_{name}": "" for name in names}
    (token := tmp_path / "token").write_text(WEB_TOKEN)
    await on_s3(**empty | KEYS).run("backup")
    await on_s3(**empty, AWS_WEB_IDENTITY_TOKEN_FILE=str(token), AWS_ROLE_ARN="arn:aws:iam::1:role/b").run("list")
    await on_s3(**empty).run("list", "--instance-role")
    assert (aws.access_keys, aws.regions) == ({"VARIABLE", "WEB", "INSTANCE"}, {"us-east-1"})


def test_keys_of_a_process_are_renewed_before_they_expire(aws, tmp_path):
    def print_keys(access_key, minutes):
        expiration = datetime.now(timezone(timedelta(hours=2))) + timedelta(minutes=minutes)
        keys = {
            "Version": 1,
            "AccessKeyId": access_key,
            "SecretAccessKey": "secret",
            "Expiration": expiration.isoformat(),
        }
        (tmp_path / "keys").write_text(json.dumps(keys))

    (config := tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path}/keys\n")
    os.environ["AWS_CONFIG_FILE"] = str(config)
    print_keys("FIRST", 1)
    storage = open_bucket("s3://bucket", allows_instance_role=False)
    storage.put("a", b"")
    print_keys("SECOND", 600)
    eventually_blocking(lambda: storage.put("a", b"") or "SECOND" in aws.access_keys)
    print_keys("THIRD", 600)
    storage.put("a", b"")
    assert aws.access_keys == {"FIRST", "SECOND"}
