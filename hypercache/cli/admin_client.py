"""HTTP client for a node's admin port."""

from __future__ import annotations

import json
import ssl
from http.client import HTTPException
from typing import TYPE_CHECKING, Any, Final
from urllib.error import HTTPError, URLError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import click

from hypercache.cli.paths import HomePath
from hypercache.errors import ConfigurationError
from hypercache.limits import MIB
from hypercache.net.addresses import format_address, parse_address

if TYPE_CHECKING:
    from collections.abc import Callable

_TIMEOUT_SECONDS: Final = 5.0
_RESPONSE_MAX_BYTES: Final = 16 * MIB
_OPTIONS: Final = (
    click.option("--admin", default="127.0.0.1:8379", show_default=True, metavar="HOST:PORT", help="Admin port of a node."),
    click.option("--tls", is_flag=True, help="Connect with TLS."),
    click.option("--ca", type=HomePath(), help="PEM file with the authorities to trust; implies --tls. [default: the system's]"),
    click.option("--certificate", type=HomePath(), help="PEM file with a client certificate; implies --tls."),
    click.option("--key", type=HomePath(), help="PEM file with its key. [default: the certificate's file]"),
)


class AdminPort:
    """Admin port of a node. Any PEM file turns TLS on. Raises ConfigurationError for a bad address or file."""

    def __init__(self, admin: str, tls: bool, ca: str | None, certificate: str | None, key: str | None) -> None:
        self._address = format_address(*parse_address(admin))
        self._context = _tls_context(ca, certificate, key) if tls or ca or certificate else None

    def status(self) -> dict[str, Any]:
        """Return the node's `cluster_state.report.status_report`. Raises ConfigurationError if the request fails."""
        return self._get("/status")

    def cluster(self) -> dict[str, Any]:
        """Return the status with ``health`` and each member's ``report``, or from an earlier release the status alone."""
        return self._get("/cluster", fallback="/status")

    def _get(self, path: str, fallback: str = "") -> dict[str, Any]:
        address, context = self._address, self._context
        scheme = "http" if context is None else "https"
        # Ignore any HTTP proxy in the environment.
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        try:
            with opener.open(f"{scheme}://{address}{path}", timeout=_TIMEOUT_SECONDS) as response:
                body = response.read(_RESPONSE_MAX_BYTES)
        except HTTPError as error:
            with error:
                if fallback and error.code == 404:
                    return self._get(fallback)
                raise ConfigurationError(f"{address} answers {_reason(error)}") from None
        except (URLError, HTTPException, OSError) as error:
            reason = error.reason if isinstance(error, URLError) else error
            hint = "" if context is not None else ", or --tls if it uses TLS"
            raise ConfigurationError(
                f"no node answers at {address}: {reason}; give the admin port with --admin HOST:PORT{hint}"
            ) from None
        report = _decoded(body)
        if "members" not in report:
            raise ConfigurationError(f"{address} is not the admin port of a HyperCache node")
        return report


def admin_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select the admin port and its TLS files."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def names_of(report: dict[str, Any]) -> dict[int, str]:
    """Return the member names by id."""
    return {member["id"]: member["name"] or str(member["id"]) for member in report["members"]}


def _tls_context(ca: str | None, certificate: str | None, key: str | None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=ca)
        if certificate is not None:
            context.load_cert_chain(certificate, key)
    except (OSError, ssl.SSLError) as error:
        raise ConfigurationError(f"the certificates cannot be used: {error}") from None
    return context


def _decoded(body: bytes) -> dict[str, Any]:
    try:
        data = json.loads(body)
    except ValueError:
        return {}
    return data if isinstance(data, dict) else {}


def _reason(error: HTTPError) -> str:
    message = _decoded(error.read(_RESPONSE_MAX_BYTES)).get("error")
    return f"{error.code}: {message}" if message else f"{error.code} {error.reason}"
