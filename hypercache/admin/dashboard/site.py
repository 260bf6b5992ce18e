"""The dashboard's part of the admin port: the page, its static files, and the path of the API."""

from functools import cache
from importlib.resources import files
from typing import TYPE_CHECKING, Final

from hypercache.admin.responses import respond_later

if TYPE_CHECKING:
    from twisted.web.server import Request

    from hypercache.admin.dashboard.api import Api

_CONTENT_TYPES: Final = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
_HEADERS: Final = {
    # With Trusted Types and no policy, the browser refuses to parse any string as HTML.
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "x-content-type-options": "nosniff",
    "referrer-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}


@cache
def _static_files() -> dict[str, tuple[str, bytes]]:
    """Return the content type and the content of each file, by its path."""
    return {
        f"/static/{file.name}": (f"{_CONTENT_TYPES[extension]}; charset=utf-8", file.read_bytes())
        for file in (files(__package__) / "static").iterdir()
        if (extension := file.name.rpartition(".")[2]) in _CONTENT_TYPES
    }


def serve_dashboard(api: Api, request: Request, path: str) -> bytes | int | None:
    """Respond to a request; None if it is not for the dashboard, which includes ``/`` unless HTML is requested."""
    if path == "/":
        request.setHeader("vary", "accept")
        if b"text/html" in (request.getHeader(b"accept") or b""):
            path = "/static/index.html"
    is_file = path.startswith("/static/") and path in _static_files() and request.method in (b"GET", b"HEAD")
    if not (is_file or path.startswith("/api/")):
        return None
    for name, value in _HEADERS.items():
        request.setHeader(name, value)
    if not is_file:
        return respond_later(request, api.respond(request, path.removeprefix("/api/")))
    content_type, content = _static_files()[path]
    request.setHeader("content-type", content_type)
    return content
