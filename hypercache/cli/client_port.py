"""The options that select a cluster's client port."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import click

from hypercache.cli.paths import HomePath
from hypercache.transfer.connection import Connection, Server

if TYPE_CHECKING:
    from collections.abc import Callable

    Decorator = Callable[[Callable[..., None]], Callable[..., None]]


def connect(options: dict[str, Any]) -> Connection:
    """Connect to the port that the options of `client_options` name."""
    return Connection(Server(**options, password=os.environ.get("REDISCLI_AUTH")))


def tls_options(prefix: str, server: str) -> list[Decorator]:
    """Return the options for the PEM files of a server."""
    return [
        click.option(f"--{prefix}ca", type=HomePath(), help=f"PEM file with the CAs of {server}; implies TLS."),
        click.option(f"--{prefix}certificate", type=HomePath(), help="PEM file with a client certificate for it; implies TLS."),
        click.option(f"--{prefix}key", type=HomePath(), help="PEM file with its key. [default: the certificate's file]"),
    ]


def client_options(*more: Decorator) -> Decorator:
    """Return a decorator that adds the options for the cluster's client port, and ``more``."""
    url = click.option(
        "--url",
        default="redis://127.0.0.1:6379",
        envvar="HYPERCACHE_URL",
        show_default=True,
        help="Client port of a node or proxy: redis[s]://[USER:PASSWORD@]HOST:PORT. The password may be in $REDISCLI_AUTH.",
    )
    as_json = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
    options: list[Decorator] = [url, *tls_options("", "the cluster"), *more, as_json]

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(options):
            function = option(function)
        return function

    return decorate
