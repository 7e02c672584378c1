"""Uses the console: through its HTTP endpoints, or in a browser as an operator does."""

from __future__ import annotations

import json
import re
from urllib.parse import urlencode

import httpx

from tests.kit.browser import Page
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.servers import Server

LOGIN = "fleet { console { login: true }, trust_local_programs: true }\n"
_used_links: dict[object, set[str]] = {}


async def problems(server: Server, kind: str = "") -> list[dict]:
    """Return the entries of `/problems`, or those of one kind."""
    return [each for each in (await get(server, "/problems")).json()["problems"] if kind in ("", each["kind"])]


async def until_problem(server: Server, kind: str, *, within_s: float = 60) -> dict:
    return (await eventually(lambda: problems(server, kind), within_s=within_s, what=f"a problem {kind}"))[0]


async def load_page(server: Server, page: str, /, **parameters) -> dict:
    """Return a page's sections by title."""
    response = await get(server, f"/ui/page?{urlencode({'page': page, **parameters})}")
    assert response.status == 200, response.text
    return {section["title"]: section for section in response.json()["page"]["sections"]}


def column(table: dict, at: int = 0) -> list[str]:
    return [row[at] if isinstance(row[at], str) else row[at]["text"] for row in table["rows"]]


async def unused_link(server: Server) -> str:
    """Return the code of a one-time link that no test has taken yet."""
    used = _used_links.setdefault(server.folder, set())

    async def find() -> list[str]:
        return [code for code in re.findall(r"/ui#link=([\w-]+)", server.log_text())[-1:] if code not in used]

    [code] = await eventually(find, what="a new link in the log")
    used.add(code)
    return code


class ConsoleClient:
    """Sends what the page's script sends. `headers` are added to every request."""

    def __init__(self, server: Server, *, scheme: str = "http", **headers: str) -> None:
        self._server = server
        self.proof = ""
        self._url = f"{scheme}://127.0.0.1:{server.monitor_port}/ui"
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}

    async def post(self, endpoint: str, **body) -> httpx.Response:
        async with httpx.AsyncClient(verify=False, timeout=60, trust_env=False) as client:
            return await client.post(f"{self._url}/{endpoint}", json=body, headers=self.headers)

    async def open_link(self) -> ConsoleClient:
        """Become a local browser. Whether the test's own process is local depends on the sockets of earlier tests."""
        self.proof = (await self.post("link", code=await unused_link(self._server))).json()["proof"]
        return self

    async def try_login(self, **credentials: str) -> httpx.Response:
        """Log in, as a local browser unless the `host` header is set."""
        if not self.proof and "host" not in self.headers:
            await self.open_link()
        return await self.post("login", proof=self.proof, **credentials)

    async def log_in(self, **credentials: str) -> ConsoleClient:
        response = await self.try_login(**credentials)
        assert response.status_code == 200, response.text
        self.headers["authorization"] = f"Bearer {response.json()['token']}"
        return self

    async def ask(self, action: str, **fields) -> dict:
        """Send a request that must succeed."""
        response = await self.post("request", action=action, **fields)
        assert response.status_code == 200, response.text
        return response.json()

    async def refusal(self, action: str, **fields) -> str:
        response = await self.post("request", action=action, **fields)
        assert 400 <= response.status_code < 500, response.text
        return response.json()["error"]


class Operator:
    """Reads and clicks what is on the screen."""

    def __init__(self, page: Page) -> None:
        self.page = page

    async def open(self, server: Server, query: str = "", **viewport) -> None:
        await self.page.open(f"http://127.0.0.1:{server.monitor_port}/ui{query}", **viewport)
        await self.page.wait_until("document.querySelector('section')")

    async def open_link(self, server: Server, query: str = "") -> None:
        """Open the server's one-time link, which logs in or opens the form."""
        await self.open(server, f"{query}#link={await unused_link(server)}")
        await self.page.wait_until("session || document.querySelector('dialog[open]')")

    async def fill(self, **values: str) -> None:
        """Set fields of the dialog, or else of the page. `settings__x` stands for `settings.x`."""
        for name, value in values.items():
            selector = json.dumps(f'[name="{name.replace("__", ".")}"]')
            found = f"(document.querySelector('dialog[open]') ?? document).querySelector({selector})"
            await self.page.wait_until(found)
            await self.page.evaluate(f"{found}.value = {json.dumps(value)}")

    async def act(self, label: str, *, typing: str = "", warned: str = "", **values: str) -> None:
        """Click a button, fill its dialog in and confirm it. A destructive action must have `warned` first."""
        await self.click(label, "main")
        await self.page.wait_until("document.querySelector('dialog[open]')")
        await self.fill(**values)
        if not await self.page.evaluate("Boolean(document.querySelector('#typed'))"):
            await self.page.evaluate("document.querySelector('dialog button.primary').click()")
        if typing:
            await self.sees(warned, "dialog .impact")
            await self.type("#typed", typing)
            await self.press("Enter")
        await self.page.wait_until(
            "!document.querySelector('dialog[open]') || document.querySelector('.error').innerText"
        )

    async def text(self, selector: str = "main") -> str:
        return await self.page.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    async def sees(self, text: str, selector: str = "main") -> None:
        async def is_shown() -> bool:
            return text in await self.text(selector)

        try:
            await eventually(is_shown, within_s=60)
        except AssertionError:
            raise AssertionError(f"no {text!r} in {selector}: {await self.text('body')}") from None

    async def click(self, label: str, within: str = "body") -> None:
        """Click the first link or button whose text starts with `label`. After a link, wait for the next page."""
        found = (
            f"[...document.querySelectorAll({json.dumps(f'{within} :is(a, button)')})]"
            f".find((each) => !each.hidden && each.textContent.startsWith({json.dumps(label)}))"
        )
        await self.page.wait_until(found)
        await self.page.evaluate(
            f"{{ const it = {found}; if (it.href) document.body.classList.add('previous'); "
            "it.dispatchEvent(new MouseEvent('click', { bubbles: true, cancelable: true })); }"
        )

        async def is_loaded() -> bool:
            try:
                return await self.page.evaluate("Boolean(document.querySelector('body:not(.previous) section'))")
            except AssertionError:  # The old page went away during the call.
                return False

        await eventually(is_loaded, within_s=60, what=f"the page behind {label}")

    async def type(self, selector: str, text: str) -> None:
        await self.page.wait_until(f"document.querySelector({json.dumps(selector)})")
        await self.page.evaluate(f"document.querySelector({json.dumps(selector)}).select()")
        await self.page.evaluate(f"document.querySelector({json.dumps(selector)}).focus()")
        await self.page.call("Input.insertText", text=text)

    async def press(self, key: str) -> None:
        code = {"Tab": 9, "Enter": 13, "Escape": 27}[key]
        for kind in ("keyDown", "keyUp"):
            text = "\r" if (key, kind) == ("Enter", "keyDown") else ""
            await self.page.call("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code, text=text)

    async def log_in(self, user: str) -> None:
        """Log in as a user whose password is their name."""
        if not await self.page.evaluate("document.querySelector('dialog').open"):
            await self.click("Log in", "header")
        await self.type("dialog [name=user]", user)
        await self.type("dialog [name=password]", user)
        await self.press("Enter")
        await self.sees(f"Log out {user}", "header")
