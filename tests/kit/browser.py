"""Drive headless Chromium over its DevTools pipe: open a page, run scripts, collect errors and take screenshots."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import trio

from tests.kit.preload import build_preload_library

PROGRAMS: Final = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
BROWSER_FLAGS: Final = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
)
READ_BYTES: Final = 1 << 16
TIMEOUT_S: Final = 60.0
NAVIGATION_MESSAGES: Final = ("Inspected target navigated or closed", "Execution context was destroyed.")


class NavigationError(AssertionError):
    """Another page has replaced the one in which a script was running."""


class Page:
    """A browser page. `errors` collects script errors and Content-Security-Policy violations.

    It holds only the descriptors of the browser's pipes, so it can outlive a test's event loop.
    """

    def __init__(self, commands: int, responses: int) -> None:
        self._commands = commands
        self._responses = responses
        self._buffer = b""
        self._last_id = 0
        self._session = ""
        self._tabs: list[str] = []
        self.errors: list[str] = []

    async def open(self, url: str, *, width: int = 1280, height: int = 900, dark: bool = False) -> None:
        """Navigate to `url` with the given viewport size."""
        target = await self.call("Target.createTarget", url="about:blank")
        self._tabs.append(target["targetId"])
        attached = await self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Runtime", "Log", "Page"):
            await self.call(f"{domain}.enable")
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        await self.call("Emulation.setEmulatedMedia", features=[scheme])
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )
        if url.startswith("https:"):
            await self.call("Security.setIgnoreCertificateErrors", ignore=True)
        await self.call("Page.navigate", url=url)

    async def close_tabs(self) -> None:
        """Close what `open` has opened, and forget its errors."""
        self._session = ""
        while self._tabs:
            await self.call("Target.closeTarget", targetId=self._tabs.pop())
        self.errors.clear()

    async def evaluate(self, script: str) -> Any:
        """Evaluate a JavaScript expression in the page, awaiting it if it is a promise."""
        result = await self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result["exceptionDetails"]
        return result["result"].get("value")

    async def wait_until(self, condition: str) -> None:
        """Wait until a JavaScript expression is true."""
        script = f"""new Promise((done) => {{
            const look = () => ({condition}) ? done(true) : requestAnimationFrame(look); look(); }})"""
        with trio.fail_after(TIMEOUT_S):
            while True:
                with suppress(NavigationError):  # The wait goes on in the next page.
                    await self.evaluate(script)
                    return

    async def screenshot(self, path: Path | str) -> None:
        """Save the viewport as a PNG file."""
        shot = await self.call("Page.captureScreenshot", format="png")
        await trio.Path(path).write_bytes(b64decode(shot["data"]))

    async def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a DevTools protocol command and return its result."""
        self._last_id += 1
        message = {"id": self._last_id, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        await self._send(json.dumps(message).encode() + b"\0")
        while True:
            response = await self._receive()
            if response.get("id") == self._last_id:
                if response.get("error", {}).get("message") in NAVIGATION_MESSAGES:
                    raise NavigationError(f"{method}: {response['error']}")
                assert "error" not in response, f"{method}: {response['error']}"
                result: dict[str, Any] = response["result"]
                return result
            if response.get("method") == "Runtime.exceptionThrown":
                self.errors.append(json.dumps(response["params"]["exceptionDetails"]))
            elif response.get("method") == "Log.entryAdded" and response["params"]["entry"]["level"] == "error":
                self.errors.append(response["params"]["entry"]["text"])

    async def _send(self, data: bytes) -> None:
        while data:
            await trio.lowlevel.wait_writable(self._commands)
            data = data[os.write(self._commands, data) :]

    async def _receive(self) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            await trio.lowlevel.wait_readable(self._responses)
            received = os.read(self._responses, READ_BYTES)
            assert received, "the browser exited"
            self._buffer += received
        text, _, self._buffer = self._buffer.partition(b"\0")
        message: dict[str, Any] = json.loads(text)
        return message


def find_browser() -> str:
    """Return the path of the Chromium executable. Fail the test if there is none."""
    executable = next((path for name in PROGRAMS if (path := shutil.which(name))), None)
    assert executable, "Chromium not found; see tests/interop/install"
    return executable


@asynccontextmanager
async def browser(profile: Path) -> AsyncIterator[Page]:
    """`running_browser` for an `async with`."""
    with running_browser(profile) as page:
        yield page


@contextmanager
def running_browser(profile: Path) -> Iterator[Page]:
    """Run a browser for the duration of the block. `profile` is an empty directory for its user data."""
    # Chromium expects the pipes on descriptors 3 and 4.
    command_end, commands = os.pipe()
    responses, response_end = os.pipe()
    arguments = [find_browser(), *BROWSER_FLAGS, f"--user-data-dir={profile}"]
    if os.geteuid() == 0:
        arguments.append("--no-sandbox")  # required when running as root
    shell = f'exec "$@" 3<&{command_end} 4>&{response_end}'
    process = subprocess.Popen(
        ["bash", "-c", shell, "browser", *arguments],
        # Other tests add and remove network interfaces meanwhile.
        env=os.environ | {"LD_PRELOAD": str(build_preload_library("no_netlink"))},
        pass_fds=(command_end, response_end),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    os.close(command_end)
    os.close(response_end)
    os.set_blocking(commands, False)
    try:
        yield Page(commands, responses)
    finally:
        os.close(commands)
        os.close(responses)
        process.kill()
        process.wait()
