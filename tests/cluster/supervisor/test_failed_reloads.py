"""No exception in a reload or a renewal ends the node, or changes a part of its settings."""

import signal

from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.pki import LOOPBACK, issue
from tests.kit.planted_errors import PlantedErrors
from tests.kit.servers import ServerKind, running_server
from tests.topology.test_certificate_renewal import ROOT, WATCH, mount, served_name, wait_for_name

OURS = ServerKind.NATSFLEET
CHECK = "shared.config.schema.renewals:check_renewal"
READ = "supervisor.reload.certificates:CertificateWatch._read"
STATUS_FILES = "supervisor.status_files:StatusFiles.apply_reload"
DRY_RUN = "router.dry_run:check_plan"


async def wait_for_problem(server, text):
    async def is_reported():
        return any(text in each["cause"] for each in (await get(server, "/problems")).json()["problems"])

    await eventually(is_reported, what=text)


async def test_reload_that_raises_keeps_the_old_settings(tmp_path, expect_internal_error):
    expect_internal_error("Internal error in a reload: PlantedError")
    errors = PlantedErrors(tmp_path, [CHECK, DRY_RUN, STATUS_FILES])
    config = f"tls {{ {mount(tmp_path / 'secret', issue('old', LOOPBACK, issuer=ROOT))}, handshake_first: true }}"
    async with running_server(OURS, config=config, wrapper=errors.wrapper, monitoring=True) as server:
        mount(tmp_path / "secret", issue("new", LOOPBACK, issuer=ROOT))
        for target, cause in ((CHECK, "internal error (PlantedError)"), (DRY_RUN, "a role would fail with Planted")):
            errors.arm(target)
            server.signal(signal.SIGHUP)
            await eventually(lambda cause=cause: f"Failed to reload server configuration: {cause}" in server.log_text())
            assert await served_name(server.client_port) == "old"
            if target == CHECK:
                await wait_for_problem(server, "earlier configuration, because of an internal error (PlantedError)")
        assert "raise PlantedError" in server.log_text()

        errors.arm(STATUS_FILES)
        server.signal(signal.SIGHUP)
        await wait_for_name(server.client_port, "new")
        await eventually(lambda: "Failed to write the status files" in server.log_text())


async def test_certificate_watch_goes_on_after_an_exception(tmp_path, expect_internal_error):
    expect_internal_error("Internal error in a certificate renewal: PlantedError")
    errors = PlantedErrors(tmp_path, [CHECK, READ])
    files = mount(tmp_path / "secret", issue("old", LOOPBACK, issuer=ROOT))
    config = f"{WATCH}\ntls {{ {files}, handshake_first: true }}"
    errors.arm(READ)
    async with running_server(OURS, config=config, wrapper=errors.wrapper, monitoring=True) as server:
        errors.arm(CHECK)
        mount(tmp_path / "secret", issue("second", LOOPBACK, issuer=ROOT))
        await eventually(lambda: errors.has_raised(CHECK))
        await wait_for_problem(server, "internal error (PlantedError)")
        assert errors.has_raised(READ) and await served_name(server.client_port) == "old"
        mount(tmp_path / "secret", issue("third", LOOPBACK, issuer=ROOT))
        await wait_for_name(server.client_port, "third")


async def test_reload_that_a_router_would_refuse_fails_in_every_role(tmp_path):
    own = issue("own", LOOPBACK, issuer=ROOT).write(tmp_path)
    config = f'tls {{ cert_file: "{own}", key_file: "{own}", handshake_first: true, verify: %s }}'
    environment = {"SSL_CERT_FILE": str(tmp_path / "missing")}
    async with running_server(OURS, config=config % "false", more_environment=environment) as server:
        server.write_config(config % "true")
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Failed to reload server configuration" in server.log_text())
        assert "Reloaded" not in server.log_text() and await served_name(server.client_port) == "own"


async def test_exception_in_the_reload_of_the_monitor_restarts_it(tmp_path, expect_internal_error):
    expect_internal_error("Internal error in the shared state of nf-monitor")
    errors = PlantedErrors(tmp_path, [target := "monitor.app:_apply_reload"])
    async with running_server(OURS, wrapper=errors.wrapper, monitoring=True) as server:
        errors.arm(target)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Role monitor is ready again" in server.log_text())
