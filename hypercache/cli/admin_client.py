"""Reads the report of a cluster from an admin port, or through a client port."""

from __future__ import annotations

import json
import os
import re
from base64 import b64encode
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

import click

from hypercache.cli.client_port import is_admin_url, tls_options, token_option, with_credentials
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import MIB
from hypercache.net.addresses import format_address, parse_address
from hypercache.transfer.connection import Connection, ReplyError, Server
from hypercache.transfer.port_probe import ADMIN_PORT, explain_failure
from hypercache.transfer.progress_format import ImportProgress

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cli.client_port import Decorator

_TIMEOUT_SECONDS: Final = 5.0
_RESPONSE_MAX_BYTES: Final = 16 * MIB
_DEFAULT_PORT: Final = 8379
_DEFAULT_ADMIN: Final = f"127.0.0.1:{_DEFAULT_PORT}"
_NAME_AND_IDLE: Final = rb" name=(\S+) age=\d+ idle=(\d+)"
_OPTIONS: Final[tuple[Decorator, ...]] = (
    click.option("--url", help="Client port of a node or proxy: redis[s]://[USER:PASSWORD@]HOST:PORT. [default: $HYPERCACHE_URL]"),
    click.option("--admin", metavar="HOST:PORT", help=f"Admin port of any member, instead of --url. [default: {_DEFAULT_ADMIN}]"),
    token_option("", "the cluster"),
    *tls_options("", "the cluster"),
)


class AdminPort:
    """The member that the options of `admin_options` name. Raises ConfigurationError for a bad address or file."""

    def __init__(
        self,
        admin: str | None,
        tls: bool,
        ca: str | None,
        certificate: str | None,
        key: str | None,
        url: str | None = None,
        server_name: str | None = None,
        token_file: str | None = None,
    ) -> None:
        if admin and url:
            raise ConfigurationError("give either --url or --admin")
        self._is_implicit = not (admin or url)
        url = os.environ.get("HYPERCACHE_URL") if self._is_implicit else url
        if url and is_admin_url(url):
            admin, url = url, None
        self._server = server = with_credentials(Server(url or "", ca, certificate, key, None, server_name, tls), token_file)
        self._address, is_secure, self._login = _parse_admin(admin or _DEFAULT_ADMIN)
        self._context = server.tls_context() if is_secure or server.has_tls_options else None

    def status(self) -> dict[str, Any]:
        """Return the node's `cluster_state.report.status_report`. Raises ConfigurationError if the request fails."""
        return self._read("/status")

    def cluster(self) -> dict[str, Any]:
        """Return the status with ``health`` and each member's ``report``, or from an earlier release the status alone."""
        return self._read("/cluster", fallback="/status")

    def _read(self, path: str, fallback: str = "") -> dict[str, Any]:
        if not self._server.url:
            return self._get(path, fallback)
        try:
            return self._from_client_port()
        except ConfigurationError:
            if self._is_implicit:
                # Earlier releases ignored $HYPERCACHE_URL here.
                with suppress(ConfigurationError):
                    return self._get(path, fallback)
            raise

    def _from_client_port(self) -> dict[str, Any]:
        try:
            with Connection(self._server) as member:
                reply = member.attempt("HYPERCACHE.REPORT")
                if not isinstance(reply, ReplyError):
                    return _with_imports(_report_in(reply, member.name), member)
        except TransferError as error:
            raise ConfigurationError(str(error)) from None
        is_unknown = str(reply).startswith("ERR unknown command")
        reason = "is not HyperCache 0.4.0 or later" if is_unknown else f"answers {reply}"
        raise ConfigurationError(f"{member.name} {reason}; give an admin port with --admin HOST:PORT")

    def _get(self, path: str, fallback: str = "", authorization: str = "") -> dict[str, Any]:
        name, context, is_connected = format_address(*self._address), self._context, False
        try:
            with closing(HTTPConnection(*self._address, timeout=_TIMEOUT_SECONDS)) as http:
                http.connect()
                is_connected = True
                if context is not None:
                    http.sock = context.wrap_socket(http.sock, server_hostname=self._server.server_name or http.host)
                http.request("GET", path, headers={"Authorization": authorization} if authorization else {})
                with http.getresponse() as response:
                    body = response.read(_RESPONSE_MAX_BYTES)
        except (HTTPException, OSError, ValueError) as error:
            cause = is_connected and explain_failure(self._address, ADMIN_PORT, error, used_tls=context is not None)
            hint = "" if context is not None else ", or --tls if it uses TLS"
            raise ConfigurationError(
                cause or f"no node answers at {name}: {str(error).strip()}; give the admin port with --admin HOST:PORT{hint}"
            ) from None
        if response.status == HTTPStatus.UNAUTHORIZED:
            return self._get_with_login(path, fallback, is_refused=bool(authorization))
        if fallback and response.status == HTTPStatus.NOT_FOUND:
            return self._get(fallback)
        if response.status != HTTPStatus.OK:
            message = _decoded(body).get("error")
            raise ConfigurationError(f"{name} answers {response.status}{f': {message}' if message else f' {response.reason}'}")
        return _report_in(body, name)

    def _get_with_login(self, path: str, fallback: str, *, is_refused: bool) -> dict[str, Any]:
        """Repeat a request with the password, which is sent only to a port that asks for it."""
        name, (user, _, password) = format_address(*self._address), self._login.partition(":")
        password = unquote(password) or self._server.password or ""
        if is_refused:
            raise ConfigurationError(f"{name} refuses the login: wrong user or password, or it requires a client certificate")
        if not password:
            raise ConfigurationError(f"{name} requires a login; set REDISCLI_AUTH, or write http[s]://USER:PASSWORD@{name}")
        return self._get(path, fallback, "Basic " + b64encode(os.fsencode(f"{unquote(user) or 'default'}:{password}")).decode())


def admin_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select a member, and the TLS options."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def names_of(report: dict[str, Any]) -> dict[int, str]:
    """Return the member names by id."""
    return {member["id"]: member["name"] or str(member["id"]) for member in report["members"]}


def _parse_admin(text: str) -> tuple[tuple[str, int], bool, str]:
    """Return the address in HOST:PORT or an HTTP URL, whether it asks for TLS, and the URL's USER:PASSWORD."""
    scheme, is_url, rest = text.strip().partition("://")
    if not is_admin_url(text) and (is_url or "@" in text):
        raise ConfigurationError("write an admin port as HOST:PORT or http[s]://HOST:PORT, and a client port as --url redis://…")
    if not is_url:
        return parse_address(text), False, ""
    login, _, location = rest.rpartition("@")
    address = location.partition("/")[0]
    address = address if ":" in address.rpartition("]")[2] else f"{address}:{_DEFAULT_PORT}"
    return parse_address(address), scheme.lower() == "https", login


def _report_in(body: bytes, name: str) -> dict[str, Any]:
    report = _decoded(body)
    if "members" not in report:
        raise ConfigurationError(f"{name} is not the admin port of a HyperCache node")
    return report


def _with_imports(cluster: dict[str, Any], member: Connection) -> dict[str, Any]:
    """Add the imports among a member's clients to its report, if its release does not report them."""
    own = next((each.get("report") for each in cluster["members"] if each["id"] == cluster["node"]["id"]), None)
    if own and "imports" not in own and isinstance(clients := member.attempt("CLIENT", "LIST"), bytes):
        found = ((ImportProgress.from_client_name(name), int(idle)) for name, idle in re.findall(_NAME_AND_IDLE, clients))
        own["imports"] = [progress.as_json(idle) for progress, idle in found if progress]
    return cluster


def _decoded(body: bytes) -> dict[str, Any]:
    try:
        data = json.loads(body)
    except ValueError:
        return {}
    return data if isinstance(data, dict) else {}
