"""Runs nginx with the recipe of the manual."""

from __future__ import annotations

import re
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY, netns_prefix
from tests.kit.tools import find_tool


def read_recipe(language: str) -> str:
    """Return the manual's configuration of `nginx`, or as `text` that of the server."""
    manual = (REPOSITORY / "docs/howto/expose-the-console.md").read_text()
    return re.findall(rf"```{language}\n(.*?)```", manual, re.DOTALL)[0]


def format_recipe(fleet: Deployment, upstream: str, *, listen: str) -> str:
    """Return the recipe's `server` block for the address `listen`. `upstream` is the monitor's URL."""
    certificate = fleet.authority.issue("nginx", subject=[("CN", "ops")], ip=["127.0.0.1"])
    recipe = read_recipe("nginx").replace("http://127.0.0.1:8222", upstream).replace("listen 443", f"listen {listen}")
    recipe = recipe.replace("/etc/nginx/ops.crt", str(certificate.cert_file))
    return recipe.replace("/etc/nginx/ops.key", str(certificate.key_file))


@contextmanager
def running_nginx(fleet: Deployment, servers: str, *, network: str = "") -> Iterator[None]:
    """Serve these `server` blocks for the duration of the block."""
    folder = fleet.folder
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    # Without workers of another user, nginx is a program of the server's own user.
    main = f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}}"
    (path := folder / "nginx.conf").write_text(f"{main} http {{ access_log off; {paths} {servers} }}")
    with subprocess.Popen([*netns_prefix(network), find_tool("nginx"), "-e", "stderr", "-c", str(path)]) as process:
        try:
            eventually_blocking((folder / "nginx.pid").exists, poll_s=0.01, what="nginx, which listens before that")
            yield
        finally:
            process.terminate()


@asynccontextmanager
async def nginx(
    fleet: Deployment, upstream: str, *, listen: str, more: str = "", network: str = ""
) -> AsyncIterator[None]:
    """Serve the recipe at `listen`, and the `server` blocks in `more`."""
    with running_nginx(fleet, f"{format_recipe(fleet, upstream, listen=listen)} {more}", network=network):
        yield
