"""Reads the report of a cluster from an admin port, or through a client port."""

import json
import os
import re
from base64 import b64encode
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

import click

from hypercache.cli.client_port import is_admin_url, tls_options, token_option, with_credentials
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import MIB
from hypercache.net.addresses import format_address, parse_address
from hypercache.transfer.connection import Connection, ReplyError, Server
from hypercache.transfer.port_probe import ADMIN_PORT, explain_failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cli.client_port import Decorator

_TIMEOUT_SECONDS: Final = 5.0
_RESPONSE_MAX_BYTES: Final = 16 * MIB
_DEFAULT_PORT: Final = 8379
_DEFAULT_ADMIN: Final = f"127.0.0.1:{_DEFAULT_PORT}"
_UNSUPPORTED_VERSION: Final = re.compile(r"0\.[1-6]\.")
_OPTIONS: Final[tuple[Decorator, ...]] = (
    click.option("--url", help="Client port of a node or proxy: redis[s]://[USER:PASSWORD@]HOST:PORT. [default: $HYPERCACHE_URL]"),
    click.option("--admin", metavar="HOST:PORT", help=f"Admin port of any member, instead of --url. [default: {_DEFAULT_ADMIN}]"),
    token_option("", "the cluster"),
    *tls_options("", "the cluster"),
)


class AdminPort:
    """The member that the options of `admin_options` name. There is no fallback. All methods raise ConfigurationError."""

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
        if admin is not None and url is not None:
            raise ConfigurationError("give either --url or --admin")
        if "" in (admin, url):
            raise ConfigurationError(f"{'--url' if admin is None else '--admin'} is empty")
        if admin is None and url is None:
            url = os.environ.get("HYPERCACHE_URL")
        if url and is_admin_url(url):
            admin, url = url, None
        self._server = server = with_credentials(Server(url or "", ca, certificate, key, None, server_name, tls), token_file)
        self._address, is_secure, self._login = _parse_admin(admin or _DEFAULT_ADMIN)
        self._context = server.tls_context() if is_secure or server.has_tls_options else None

    def status(self) -> dict[str, Any]:
        """Return the node's `cluster_state.report.status_report`."""
        return self._read("/status")

    def cluster(self) -> dict[str, Any]:
        """Return the status with ``health`` and each member's ``report``."""
        cluster = self._read("/cluster")
        for member in cluster["members"]:
            if member["report"] and _UNSUPPORTED_VERSION.match(version := member["report"]["version"]):
                name = names_of(cluster)[member["id"]]
                raise ConfigurationError(f"{name} runs HyperCache {version}; upgrade it to 0.7.0 with the tools of that release")
        return cluster

    def _read(self, path: str) -> dict[str, Any]:
        return self._from_client_port() if self._server.url else self._from_admin_port(path)

    def _from_client_port(self) -> dict[str, Any]:
        try:
            with Connection(self._server) as member:
                reply = member.attempt("HYPERCACHE.REPORT")
        except TransferError as error:
            raise ConfigurationError(str(error)) from None
        if not isinstance(reply, ReplyError):
            return _report_in(reply, member.name)
        if str(reply).startswith("ERR unknown command"):
            raise ConfigurationError(f"{member.name} is not HyperCache 0.7.0 or later")
        raise ConfigurationError(f"{member.name} answers {reply}; give an admin port with --admin HOST:PORT")

    def _from_admin_port(self, path: str) -> dict[str, Any]:
        name = format_address(*self._address)
        response, body = self._get(path, {})
        if response.status == HTTPStatus.UNAUTHORIZED:
            # The password is sent only to a port that asks for it.
            response, body = self._get(path, {"Authorization": self._authorization(name)})
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise ConfigurationError(f"{name} refuses the login: wrong user or password, or it requires a client certificate")
        if response.status != HTTPStatus.OK:
            message = _decoded(body).get("error")
            raise ConfigurationError(f"{name} answers {response.status}{f': {message}' if message else f' {response.reason}'}")
        return _report_in(body, name)

    def _get(self, path: str, headers: dict[str, str]) -> tuple[HTTPResponse, bytes]:
        """Return a response and its body. `http.client` uses no proxy, and follows no redirection."""
        name, context, is_connected = format_address(*self._address), self._context, False
        try:
            with closing(HTTPConnection(*self._address, timeout=_TIMEOUT_SECONDS)) as http:
                http.connect()
                is_connected = True
                if context is not None:
                    http.sock = context.wrap_socket(http.sock, server_hostname=self._server.server_name or http.host)
                http.request("GET", path, headers=headers)
                with http.getresponse() as response:
                    return response, response.read(_RESPONSE_MAX_BYTES)
        except (HTTPException, OSError, ValueError) as error:
            cause = is_connected and explain_failure(self._address, ADMIN_PORT, error, used_tls=context is not None)
            hint = "" if context is not None else ", or --tls if it uses TLS"
            raise ConfigurationError(
                cause or f"no node answers at {name}: {str(error).strip()}; give the admin port with --admin HOST:PORT{hint}"
            ) from None

    def _authorization(self, name: str) -> str:
        user, _, password = self._login.partition(":")
        password = unquote(password) or self._server.password or ""
        if not password:
            raise ConfigurationError(f"{name} requires a login; set REDISCLI_AUTH, or write http[s]://USER:PASSWORD@{name}")
        return "Basic " + b64encode(os.fsencode(f"{unquote(user) or 'default'}:{password}")).decode()


def admin_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select a member, and the TLS options."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def names_of(report: dict[str, Any]) -> dict[int, str]:
    """Return the member names by id."""
    return {member["id"]: member["name"] or str(member["id"]) for member in report["members"]}


def _parse_admin(text: str) -> tuple[tuple[str, int], bool, str]:
    """Return the address in HOST:PORT or an HTTP URL, whether it uses TLS, and the URL's USER:PASSWORD."""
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


def _decoded(body: bytes) -> dict[str, Any]:
    try:
        data = json.loads(body)
    except ValueError:
        return {}
    return data if isinstance(data, dict) else {}
