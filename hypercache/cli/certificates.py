"""``hypercache certs``: a private CA and the certificates of a cluster."""

import json
import os
import tempfile
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from cryptography.x509 import load_pem_x509_certificate

from hypercache.cli.paths import HomePath
from hypercache.errors import ConfigurationError, HyperCacheError
from hypercache.limits import AUTHORITY_LIFE_DAYS, CERTIFICATE_LIFE_DAYS
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import LOCAL_HOSTS, Authority, Issued, make_authority
from hypercache.net.tls.names import hosts_in
from hypercache.private_files import make_directory

if TYPE_CHECKING:
    from collections.abc import Callable

_ID: Final = click.IntRange(1, (1 << 64) - 1)
_DAYS: Final = click.IntRange(1, 100 * 366)
_CA: Final = "ca"

_NODE_SETTINGS: Final = """\
Add to the settings of node {node} (resp_tls and admin_tls take the same three files; with security.auth = "mtls" the certificate
also authenticates the node):

[node]
id = {node}
[cluster]
id = {cluster}
[cluster_tls]
certificate = {certificate}
key = {key}
ca = {ca}
"""

_CLIENT_SETTINGS: Final = """\
To require client certificates, add to each node's configuration:

[resp_tls]
ca = {ca}
clients = "require"
"""

_REMOTE_SETTINGS: Final = """\
Add to the settings of the cache nodes that use it. The other cluster needs a certificate from the same CA, which should not be
that of cluster_tls:

[remote_tls]
certificate = {certificate}
key = {key}
ca = {ca}
"""


_directory: Final = click.option(
    "--dir",
    "directory",
    type=HomePath(file_okay=False, path_type=Path),
    default="certs",
    show_default=True,
    help="Directory of the certificate files.",
)


def _shared(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of the commands that create files."""
    return _directory(click.option("--force", is_flag=True, help="Overwrite existing files.")(command))


def _days(default: int) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return click.option("--days", type=_DAYS, default=default, show_default=True, help="Validity period.")


def _hosts(use: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    text = f"A name or address under which {use}; repeatable. [default: those of the replaced file, or {', '.join(LOCAL_HOSTS)}]"
    return click.option("--host", "hosts", multiple=True, metavar="NAME", help=text)


@click.group()
def certs() -> None:
    """Create and renew TLS certificates: first a CA, then those of nodes, clients and remote ports."""


@certs.command()
@_shared
@_days(AUTHORITY_LIFE_DAYS)
@click.option("--name", default="HyperCache CA", show_default=True, help="The authority's name.")
def ca(directory: Path, force: bool, days: int, name: str) -> None:
    """Create the certificate authority (CA)."""
    try:
        files = _write(directory, _CA, make_authority(name, time.time(), days=days), force=force)
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"{files[0]}: every node and client needs it (cluster_tls.ca, resp_tls.ca, admin_tls.ca)")
    click.echo(f"{files[1]}: anyone who has it can issue member certificates; keep it off the nodes")
    click.echo(f"Next: hypercache certs node --dir {directory} --cluster ID --node ID")
    click.echo(f"Or, if this CA is for the port to a standby cluster: hypercache certs remote --dir {directory} --name NAME")


@certs.command()
@_shared
@_days(CERTIFICATE_LIFE_DAYS)
@click.option("--cluster", type=_ID, required=True, metavar="ID", help="The cluster's id (cluster.id).")
@click.option("--node", type=_ID, required=True, metavar="ID", help="The node's id (node.id).")
@_hosts("clients reach the node")
def node(directory: Path, force: bool, days: int, cluster: int, node: int, hosts: tuple[str, ...]) -> None:
    """Create a node certificate."""
    try:
        hosts = hosts or _default_hosts(directory, f"node-{node}")
        issued = _authority(directory).issue_node(CertificateIdentity(cluster, node), time.time(), hosts=hosts, days=days)
        certificate, key = _write(directory, f"node-{node}", issued, force=force)
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"node {node} of cluster {cluster}: {certificate}, {key}, until {_expiry_date(issued)}\n")
    names = {"certificate": certificate, "key": key, "ca": directory / f"{_CA}.pem"}
    click.echo(_NODE_SETTINGS.format(node=node, cluster=cluster, **_quoted(names)), nl=False)


@certs.command()
@_shared
@_days(CERTIFICATE_LIFE_DAYS)
@click.option("--name", required=True, help="The client's name.")
@click.option("--cluster", type=_ID, metavar="ID", help="With --id: the cluster's id.")
@click.option("--id", "program_id", type=_ID, metavar="ID", help="A program's node.id, for auth providers to check.")
def client(directory: Path, force: bool, days: int, name: str, cluster: int | None, program_id: int | None) -> None:
    """Create a client certificate. On the cluster port, it reaches only the messages of plug-ins."""
    if (cluster is None) != (program_id is None):
        raise click.UsageError("give both --cluster and --id, or neither")
    identity = CertificateIdentity(cluster, program_id) if cluster and program_id else None
    try:
        issued = _authority(directory).issue_client(name, time.time(), days=days, identity=identity)
        certificate, key = _write(directory, f"client-{name.replace(' ', '_')}", issued, force=force)
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    authority = directory / f"{_CA}.pem"
    click.echo(f"client {name}: {certificate}, {key}, until {_expiry_date(issued)}")
    click.echo(f"It connects with, for example: redis-cli --tls --cert {certificate} --key {key} --cacert {authority}\n")
    click.echo(_CLIENT_SETTINGS.format(**_quoted({"ca": authority})), nl=False)


@certs.command()
@_shared
@_days(CERTIFICATE_LIFE_DAYS)
@click.option("--name", required=True, help="The name of the node, or of the cluster if its nodes share the certificate.")
@_hosts("the other cluster reaches this one")
def remote(directory: Path, force: bool, days: int, name: str, hosts: tuple[str, ...]) -> None:
    """Create a certificate for the port between a source and its standby."""
    stem = f"remote-{name.replace(' ', '_')}"
    try:
        issued = _authority(directory).issue_remote(name, time.time(), hosts=hosts or _default_hosts(directory, stem), days=days)
        certificate, key = _write(directory, stem, issued, force=force)
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"remote port of {name}: {certificate}, {key}, until {_expiry_date(issued)}\n")
    names = {"certificate": certificate, "key": key, "ca": directory / f"{_CA}.pem"}
    click.echo(_REMOTE_SETTINGS.format(**_quoted(names)), nl=False)


@certs.command()
@_directory
@_days(CERTIFICATE_LIFE_DAYS)
@click.option("--host", "hosts", multiple=True, metavar="NAME", help="A name or address to add, except for clients; repeatable.")
@click.argument("names", nargs=-1, metavar="[NAME]...")
def renew(directory: Path, days: int, hosts: tuple[str, ...], names: tuple[str, ...]) -> None:
    """Replace certificates and their keys, and keep their names, ids and uses.

    NAME is a certificate in the directory, such as node-1. The default is all those of nodes, clients and remote ports.
    The directory's CA signs the new ones.
    """
    files = [directory / f"{name.removesuffix('.pem')}.pem" for name in names]
    files = files or [file for kind in ("node", "client", "remote") for file in sorted(directory.glob(f"{kind}-*.pem"))]
    try:
        authority = _authority(directory)
        if not files:
            raise click.ClickException(f"there is no certificate to renew in {directory}")
        # Write nothing unless all can be renewed.
        renewed = {file: _renewed(authority, file, hosts, days) for file in files}
        for file, issued in renewed.items():
            certificate, key = _write(file.parent, file.stem, issued, force=True)
            listed = ", ".join(hosts_in(load_pem_x509_certificate(issued.certificate)))
            click.echo(f"{certificate}, {key}: until {_expiry_date(issued)}{listed and f', for {listed}'}")
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None


def _renewed(authority: Authority, file: Path, hosts: tuple[str, ...], days: int) -> Issued:
    try:
        return authority.renew(file.read_bytes(), time.time(), hosts=hosts, days=days)
    except OSError as error:
        raise ConfigurationError(f"{file} cannot be read: {error.strerror}") from None
    except ConfigurationError as error:
        raise ConfigurationError(f"{file} cannot be renewed: {error}") from None


def _default_hosts(directory: Path, name: str) -> tuple[str, ...]:
    """Return the hosts of an existing certificate, by which clients may know the server."""
    try:
        return tuple(hosts_in(load_pem_x509_certificate((directory / f"{name}.pem").read_bytes())))
    except OSError, ValueError:
        return LOCAL_HOSTS


def _authority(directory: Path) -> Authority:
    """Load the CA from a directory. Raises ConfigurationError if it is missing or corrupt."""
    try:
        issued = Issued(*((directory / f"{_CA}.{suffix}").read_bytes() for suffix in ("pem", "key")))
    except FileNotFoundError:
        raise ConfigurationError(f"there is no CA in {directory}; create one: hypercache certs ca --dir {directory}") from None
    except OSError as error:
        raise ConfigurationError(f"{error.filename} cannot be read: {error.strerror}") from None
    return Authority(issued)


def _write(directory: Path, name: str, issued: Issued, *, force: bool) -> tuple[Path, Path]:
    """Write a certificate and its key; return the files. Raises ConfigurationError if one exists or cannot be written."""
    certificate, key = directory / f"{name}.pem", directory / f"{name}.key"
    existing = [path for path in (certificate, key) if path.exists()]
    if existing and not force:
        raise ConfigurationError(f"{existing[0]} already exists; use --force to replace it")
    try:
        make_directory(directory)
        _replace(key, issued.key, 0o600)
        _replace(certificate, issued.certificate, 0o644)
    except OSError as error:
        raise ConfigurationError(f"{error.filename or directory} cannot be written: {error.strerror}") from None
    return certificate, key


def _replace(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically, so that a running node reads either the old or the new one. The file keeps its owner."""
    # mkstemp creates the file with mode 600, so a key is never readable by others.
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            # Otherwise a node could not read a key that root has renewed.
            with suppress(FileNotFoundError, PermissionError):
                old = path.stat()
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
            os.fchmod(file.fileno(), mode)
        Path(temporary).replace(path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise


def _expiry_date(issued: Issued) -> str:
    return f"{datetime.fromtimestamp(issued.valid_to, UTC):%Y-%m-%d}"


def _quoted(files: dict[str, Path]) -> dict[str, str]:
    """Return the paths as TOML strings; JSON strings are valid TOML."""
    return {name: json.dumps(str(path.resolve())) for name, path in files.items()}
