"""The tools, run by root, beside a node that has another user and a private /tmp, as under the shipped unit."""

import json
import os
import shutil
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ROLLING_UPGRADE
from tests.operations.host import run, until_healthy, write_program
from tests.operations.plain_cluster import background

BUILD = Path(sys.prefix)
NOBODY = 65534


@pytest.fixture
def folder(host):
    """Unlike `tmp_path`, this is open to the node's user."""
    path = Path(tempfile.mkdtemp(dir="/tmp"))
    os.chown(path, NOBODY, NOBODY)
    (path / "tmp").mkdir()
    yield path
    shutil.rmtree(path)


@contextmanager
def unit(folder, settings):
    assert "PrivateTmp=yes" in (REPOSITORY / "deploy/systemd/natsfleet.service").read_text()
    (config := folder / "node.conf").write_text(f'http: 8222\njetstream {{ store_dir: "{folder}/js" }}\n{settings}')
    private = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs private "$TMPDIR" && exec "$@"', "sh"]
    user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    command = [*private, *user, BUILD / "bin/natsfleet", "server", "-c", config]
    with background(command, folder / "node.log", TMPDIR=f"{folder}/tmp") as process:
        until_healthy([8222])
        yield process.pid


@pytest.mark.parametrize("has_data_dir", [True, False])
def test_tools_find_a_node_with_a_private_temporary_directory(folder, has_data_dir):
    data_dir = f'data_dir: "{folder}/data"' * has_data_dir
    with unit(folder, f"fleet {{ backup_grant: read, console {{ require_login: true }}\n{data_dir} }}") as pid:
        tool = lambda *words: run(BUILD / "bin/natsfleet", *words, cwd=folder, TMPDIR=f"{folder}/tmp")  # noqa: E731
        [node] = json.loads(tool("status", "--all", "--json"))["nodes"]
        assert node["pid"] == pid and node["problems"] is not None
        assert "reloaded" in tool("admin", "reload")
        tool("backup", folder / "backup", "--all-accounts", "--local")


def test_root_can_upgrade_a_unit_that_needs_a_login(folder):
    (link := folder / "current").symlink_to(BUILD)
    with unit(folder, "fleet { console { require_login: true } }") as pid:
        answers = f"*MainPID*) echo {pid};; *ExecStart*) echo {link}/bin/natsfleet;; *ActiveState*) echo active;;"
        write_program(folder / "bin/systemctl", f'#!/bin/sh\ncase "$*" in {answers} esac\n')
        command = (ROLLING_UPGRADE, "systemd", "--apply", "--restart", "--dry-run", f"--link={link}")
        options = {"cwd": folder, "PATH": f"{folder}/bin:{os.environ['PATH']}"}
        assert "1 node would be replaced" in run(*command, "--node=unit=http://127.0.0.1:8222", **options)
        refusal = run(*command, "--node=unit=http://127.0.0.1:8223", fails=True, **options)
        assert "8223 is not the monitoring URL" in refusal
