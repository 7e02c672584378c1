"""The one-time link with which a browser proves that its user can read the server's log."""

from __future__ import annotations

import os
import secrets
import time
from typing import Final

from natsfleet.shared.net.listeners import is_published_on_loopback
from natsfleet.shared.process.role_plan import MONITORING_LISTENER, RolePlan
from natsfleet.shared.role_link.console import is_loopback
from natsfleet.shared.telemetry.log import Logger

PORT_VARIABLE: Final = "NATSFLEET_PUBLISHED_MONITOR_PORT"
REPEAT_S: Final = 10
_HOSTS_AT_LOCALHOST: Final = ("", "0.0.0.0", "::", "127.0.0.1")


def is_login_offered(plan: RolePlan) -> bool:
    console = plan.options.fleet.console
    return console.require_login or is_published_on_loopback() if console.login is None else console.login


class LocalLink:
    """Exchanges the link's code for a proof, which the browser keeps. The proof holds until the monitor restarts."""

    def __init__(self, plan: RolePlan, log: Logger, *, base_path: str) -> None:
        port = os.environ.get(PORT_VARIABLE) or plan.ports.get(MONITORING_LISTENER)
        host = plan.options.http_host or plan.options.host
        address, self._steps = f"localhost:{port}", "open"
        if host not in _HOSTS_AT_LOCALHOST and not is_published_on_loopback():
            bound = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            if is_loopback(host):
                address = bound
            else:  # The link works only at a loopback name.
                self._steps = f"forward a port with `ssh -L {port}:{bound}` to it, and open"
        self._url = f"{'https' if plan.options.https_port else 'http'}://{address}{base_path}/ui"
        self._log = log
        self._code, self._proof = secrets.token_urlsafe(24), secrets.token_urlsafe(32)
        self._logged_s = 0.0

    def log(self) -> None:
        self._logged_s = time.monotonic()
        self._log.info(f"Console: to log in from this host, {self._steps} {self._url}#link={self._code}")

    def log_again(self) -> None:
        """Repeat the link for a user whose log has been rotated since."""
        if time.monotonic() > self._logged_s + REPEAT_S:
            self.log()

    def redeem(self, code: str) -> str:
        """Return the proof and log a new link, or return an empty string for a code that is wrong or used."""
        if not secrets.compare_digest(code.encode(), self._code.encode()):
            self.log_again()
            return ""
        self._code = secrets.token_urlsafe(24)
        self.log()
        return self._proof

    def is_proof(self, text: str) -> bool:
        return secrets.compare_digest(text.encode(), self._proof.encode())
