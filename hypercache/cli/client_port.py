"""The options that select a cluster's client port."""

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click
from msgspec.structs import replace

from hypercache.caching._tokens import TokenSource
from hypercache.cli.paths import HomePath
from hypercache.client.servers import parse_servers
from hypercache.errors import ConfigurationError
from hypercache.transfer.connection import Connection, Server

if TYPE_CHECKING:
    from collections.abc import Callable

    Decorator = Callable[[Callable[..., None]], Callable[..., None]]

_FILE_VARIABLE: Final = "HYPERCACHE_TOKEN_FILE"


def connect(options: dict[str, Any]) -> Connection:
    """Connect to the port that the options of `client_options` name."""
    return Connection(cluster_server(options))


def cluster_server(options: dict[str, Any]) -> Server:
    """Return the server that ``--url`` and the TLS options name."""
    if is_admin_url(options["url"]):
        raise ConfigurationError("this command needs a client port, not an admin port; write --url redis://HOST:PORT")
    given = dict(options)
    token_file = given.pop("token_file", None)
    return with_credentials(Server(**given), token_file)


def source_server(url: str, options: dict[str, Any]) -> Server:
    """Return the server that ``--from`` names, and remove its other options from ``options``."""
    given = {name.removeprefix("from_"): options.pop(name) for name in list(options) if name.startswith("from_")}
    tokens = _tokens(url, given.pop("token_file", None), "--from-token-file")
    return Server(url, **given, tokens=tokens)


def with_credentials(server: Server, token_file: str | None) -> Server:
    """Add ``--token-file`` and the credentials in the environment. Those apply only if the URL has no password."""
    tokens = _tokens(server.url, token_file, "--token-file") or _tokens("", os.environ.get(_FILE_VARIABLE), _FILE_VARIABLE)
    return replace(server, password=os.environ.get("REDISCLI_AUTH"), tokens=tokens)


def _tokens(url: str, path: str | None, origin: str) -> TokenSource | None:
    if not path:
        return None
    # A connection reports an invalid URL.
    with suppress(ConfigurationError):
        if parse_servers(url).password:
            raise click.UsageError(f"give either a password in the URL or {origin}")
    try:
        return TokenSource(path)
    except ValueError as error:
        raise click.UsageError(f"{origin}: {error}") from None


def is_admin_url(url: str) -> bool:
    """Return whether a URL names an admin port."""
    return url.strip().lower().startswith(("http://", "https://"))


def tls_options(prefix: str, server: str) -> list[Decorator]:
    """Return the TLS options for a server."""
    return [
        click.option(f"--{prefix}tls", is_flag=True, help=f"Connect to {server} with TLS."),
        click.option(f"--{prefix}ca", type=HomePath(), help=f"PEM file with the CAs of {server}; implies TLS."),
        click.option(f"--{prefix}certificate", type=HomePath(), help="PEM file with a client certificate for it; implies TLS."),
        click.option(f"--{prefix}key", type=HomePath(), help="PEM file with its key. [default: the certificate's file]"),
        click.option(f"--{prefix}server-name", metavar="NAME", help="Name in its certificate; implies TLS. [default: the host]"),
    ]


def token_option(prefix: str, server: str) -> Decorator:
    """Return the option for a server's token file."""
    default = "" if prefix else f" [default: ${_FILE_VARIABLE}]"
    return click.option(
        f"--{prefix}token-file", metavar="PATH", help=f"File with a token for {server}, which may be renewed.{default}"
    )


def client_options(*more: Decorator, url: Decorator | None = None) -> Decorator:
    """Return a decorator that adds the options for the cluster's client port, and ``more``. ``url`` replaces ``--url``."""
    url = url or click.option(
        "--url",
        default="redis://127.0.0.1:6379",
        envvar="HYPERCACHE_URL",
        show_default=True,
        help="Client port of a node or proxy: redis[s]://[USER:PASSWORD@]HOST:PORT. The password may be in $REDISCLI_AUTH.",
    )
    as_json = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
    options: list[Decorator] = [url, token_option("", "the cluster"), *tls_options("", "the cluster"), *more, as_json]

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(options):
            function = option(function)
        return function

    return decorate
