"""Assemble the dashboard page from its HTML, CSS and JavaScript."""

from __future__ import annotations

from base64 import b64encode
from hashlib import sha256
from pathlib import Path

from services.monitor.web.responses import HttpResponse

_HERE = Path(__file__).parent


def render_dashboard() -> HttpResponse:
    """Return the page with a Content-Security-Policy that allows only its own script and style, by hash."""
    style, script = (_HERE / name for name in ("style.css", "script.js"))
    parts = {"/*style*/": style.read_text(encoding="utf-8"), "/*script*/": script.read_text(encoding="utf-8")}
    text = (_HERE / "page.html").read_text(encoding="utf-8")
    for placeholder, part in parts.items():
        text = text.replace(placeholder, part)
    allowed_style, allowed_script = (
        f"'sha256-{b64encode(sha256(part.encode()).digest()).decode()}'" for part in parts.values()
    )
    policy = f"default-src 'none'; connect-src 'self'; style-src {allowed_style}; script-src {allowed_script}"
    headers = {
        "Content-Security-Policy": f"{policy}; frame-ancestors 'none'; base-uri 'none'",
        "Cache-Control": "no-cache",
    }
    return HttpResponse(200, text.encode(), "text/html; charset=utf-8", headers)
