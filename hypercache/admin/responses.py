"""Response bodies of the admin port."""

import json
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger
from twisted.web.server import NOT_DONE_YET

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from twisted.web.server import Request

_log = Logger()
_ID_FIELDS: Final = frozenset(
    (
        *("id", "cluster_id", "leader", "relay", "worker_of", "hypercache_node_id", "hypercache_cluster_id"),
        *("voters", "outgoing", "learners", "suspected_by", "between"),
    )
)


def with_string_ids(data: Any) -> Any:
    """Return JSON data with a field ``NAME_str`` after each id or list of ids, because jq and browsers round 64-bit numbers."""
    if isinstance(data, list):
        return [with_string_ids(each) for each in data]
    if not isinstance(data, dict):
        return data
    result = {}
    for name, value in data.items():
        result[name] = with_string_ids(value)
        if name in _ID_FIELDS and isinstance(value, int | list):
            result[f"{name}_str"] = str(value) if isinstance(value, int) else [str(each) for each in value]
    return result


def json_body(request: Request, data: Any, *, indent: int | None = 2) -> bytes:
    """Set the content type, and return ``data`` as JSON."""
    request.setHeader("content-type", "application/json")
    return json.dumps(data, indent=indent).encode() + b"\n"


def error_page(request: Request, code: int, title: str, text: str) -> bytes:
    """Set the status, and return an HTML page. ``title`` and ``text`` are not escaped."""
    request.setResponseCode(code)
    request.setHeader("content-type", "text/html; charset=utf-8")
    return f"<!doctype html>\n<html lang=en>\n<title>{code} {title}</title>\n<h1>{title}</h1>\n<p>{text}</p>\n".encode()


def respond_later(request: Request, body: Coroutine[Any, Any, bytes]) -> int:
    """Finish a request with the result of a coroutine, unless the client has left by then. Returns NOT_DONE_YET."""
    finished = request.notifyFinish().addErrback(lambda _: None)

    async def respond() -> None:
        try:
            content = await body
        except Exception:  # noqa: BLE001 - the client must get a response
            _log.failure("a request to the admin port failed")
            request.setResponseCode(500)
            content = json_body(request, {"error": "internal error; see the node's log"})
        if not finished.called:
            request.setHeader("content-length", str(len(content)))
            request.write(content)
            request.finish()

    ensureDeferred(respond())
    return NOT_DONE_YET
