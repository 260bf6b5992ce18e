"""HTTP routes of the admin port."""

import re
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.web.resource import Resource
from twisted.web.server import Request, Site

from hypercache.admin._limits import ADMIN_BODY_MAX_BYTES, METRICS_STEP_BYTES
from hypercache.admin._slices import next_slice
from hypercache.admin.guard import Guard, is_public
from hypercache.admin.hosts import host_refusal
from hypercache.admin.responses import error_page, json_body, respond_later, with_string_ids
from hypercache.limits import OPERATORS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from twisted.internet.interfaces import IReactorTime

    from hypercache.admin.prometheus import Exposition

_PATHS: Final = {
    "/cluster": "the status, the health and a report of each member; 503 before the node has joined",
    "/health": "200 while the node serves, 503 before that and while it shuts down",
    "/health/live": "200 while the process is alive",
    "/health/ready": "200 while the node serves clients, otherwise 503",
    "/metrics": "Prometheus metrics",
    "/stats": "statistics as JSON",
    "/status": "the node's view of the cluster; 503 before it has joined",
}
_PROBES: Final = {
    "/health": ("starting", "draining"),
    "/health/live": (),
    "/health/ready": ("starting", "draining", "not serving"),
}
"""The conditions in which each probe fails."""
_ABSOLUTE_FORM: Final = re.compile(rb"https?://([^/]*)(.*)", re.IGNORECASE)  # RFC 9112, section 3.2.2
_NOT_FOUND: Final = (
    "The requested URL was not found on the server. If you entered the URL manually please check your spelling and try again."
)


class AdminResource(Resource):
    """Serves all routes. ``status`` and ``cluster`` return the data of theirs, or None until the node belongs to a cluster.

    ``hosts`` has the allowed host names. With a ``clock``, the event loop runs between the pieces of `/metrics`.
    """

    isLeaf = True

    def __init__(
        self,
        exposition: Exposition,
        status: Callable[[], dict[str, Any] | None],
        cluster: Callable[[], Awaitable[dict[str, Any] | None]] | None = None,
        *,
        hosts: Collection[str],
        guard: Guard,
        dashboard: Callable[[Request, str], bytes | int | None] = lambda *_: None,
        not_ready_reason: Callable[[], str] = str,
        clock: IReactorTime | None = None,
    ) -> None:
        super().__init__()
        self._hosts = hosts
        self._guard = guard
        self._clock = clock
        self._exposition = exposition
        self._refresh: Callable[[], Awaitable[None]] | None = None
        self._pages: dict[str, Callable[[Request], bytes | int]] = {
            "/": lambda request: json_body(request, _PATHS),
            **{path: partial(self._health, failing) for path, failing in _PROBES.items()},
            "/metrics": lambda request: respond_later(request, self._metrics(request)),
            "/stats": lambda request: respond_later(request, self._stats(request)),
            "/status": lambda request: _report(request, status()),
        }
        if cluster is not None:
            self._pages["/cluster"] = lambda request: respond_later(request, _cluster_report(request, cluster))
        self._dashboard = dashboard  # responds to a request and its path if they belong to the dashboard
        self.draining = False  # the node is shutting down
        self.waits_for = ""  # the start-up step that the node waits for; empty once it has started
        self.not_ready_reason = not_ready_reason  # returns why a started node is not ready; empty if it is

    def expose(self, exposition: Exposition, refresh: Callable[[], Awaitable[None]]) -> None:
        """Serve other statistics, which ``refresh`` updates before each response."""
        self._exposition, self._refresh = exposition, refresh

    def not_ready(self) -> str:
        """Return why the node is not ready; empty if it is."""
        if self.draining:
            return "it is shutting down"
        return f"it waits for {self.waits_for}" if self.waits_for else self.not_ready_reason()

    def render(self, request: Request) -> bytes | int:
        """Check the host and the login of a request, and dispatch it by its path."""
        authorities, target = [b",".join(request.requestHeaders.getRawHeaders(b"host", []))], request.path
        if absolute := _ABSOLUTE_FORM.fullmatch(target):
            authorities, target = [*authorities, absolute[1]], absolute[2] or b"/"
        path = re.sub("/+", "/", unquote(target))
        for authority in authorities:
            if refusal := host_refusal(authority.decode("latin-1"), self._hosts):
                return self._refuse(request, path, refusal)
        if not is_public(path) and not self._guard.admits(request):
            return self._health(_PROBES[path], request, has_reason=False) if path in _PROBES else self._guard.refuse(request)
        if (response := self._dashboard(request, path)) is not None:
            return response
        page = self._pages.get(path)
        if page is None:
            return error_page(request, 404, "Not Found", _NOT_FOUND)
        if request.method not in (b"GET", b"HEAD"):
            request.setHeader("allow", "HEAD, GET")
            return error_page(request, 405, "Method Not Allowed", "The method is not allowed for the requested URL.")
        return page(request)

    def _refuse(self, request: Request, path: str, refusal: str) -> bytes:
        """Respond to a request for another host. Load balancers send any name or none, so a probe still gives its verdict."""
        if path in _PROBES:
            return self._health(_PROBES[path], request, has_reason=False)
        request.setResponseCode(403)
        return json_body(request, {"error": refusal}, indent=None)

    def _health(self, failing: Collection[str], request: Request, *, has_reason: bool = True) -> bytes:
        """Report the node's condition, with 503 if it is one of ``failing``."""
        status, details = "serving", {}
        if self.draining:
            status = "draining"
        elif self.waits_for:
            status, details = "starting", {"waits_for": self.waits_for}
        elif reason := self.not_ready_reason():
            status, details = "not serving", {"reason": reason}
        request.setResponseCode(503 if status in failing else 200)
        return json_body(request, {"status": status} | (details if has_reason else {}))

    async def _current_exposition(self) -> Exposition:
        if self._refresh is not None:
            await self._refresh()
        return self._exposition

    async def _stats(self, request: Request) -> bytes:
        return json_body(request, with_string_ids((await self._current_exposition()).stats()))

    async def _metrics(self, request: Request) -> bytes:
        pieces, content_type = (await self._current_exposition()).render_in_pieces(request.getHeader("accept") or "")
        body, step_end = bytearray(), 0
        for piece in pieces:
            body += piece
            if len(body) >= step_end and self._clock is not None:
                step_end = len(body) + METRICS_STEP_BYTES
                await next_slice(self._clock)
        request.setHeader("content-type", content_type)
        return bytes(body)


def _report(request: Request, report: dict[str, Any] | None) -> bytes:
    if report is None:
        request.setResponseCode(503)
        report = {"error": "this node has not joined a cluster yet"}
    return json_body(request, with_string_ids(report))


async def _cluster_report(request: Request, collect: Callable[[], Awaitable[dict[str, Any] | None]]) -> bytes:
    return _report(request, await collect())


class _LimitedRequest(Request):
    """Closes the connection if the body is too long, instead of spooling it to disk."""

    def handleContentChunk(self, data: bytes) -> None:
        assert self.content is not None
        if self.content.tell() + len(data) > ADMIN_BODY_MAX_BYTES:
            self.channel.forceAbortClient()
        else:
            super().handleContentChunk(data)


class _Site(Site):
    noisy = False

    def log(self, request: Any) -> None:
        """Log no requests: probes and scrapes would flood the log."""

    def startFactory(self) -> None:
        """Start no log timestamp timer, which would wake the process every second."""


class _ConnectionLimit(WrappingFactory):
    """Limits the number of connections by closing the oldest."""

    noisy = False

    def logPrefix(self) -> str:
        return "admin"

    def registerProtocol(self, protocol: ProtocolWrapper) -> None:
        super().registerProtocol(protocol)
        if len(self.protocols) > OPERATORS_MAX_COUNT:
            oldest = next(iter(self.protocols))
            self.unregisterProtocol(oldest)
            oldest.abortConnection()

    def unregisterProtocol(self, protocol: ProtocolWrapper) -> None:
        self.protocols.pop(protocol, None)


def admin_site(resource: AdminResource) -> WrappingFactory:
    """Return the protocol factory of the admin port."""
    return _ConnectionLimit(_Site(resource, requestFactory=_LimitedRequest))
