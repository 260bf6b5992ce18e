"""The data that the supervisor passes to a new worker, and the settings that the worker derives from the proxy's."""

import json
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.cluster_state.worker_ids import worker_id
from hypercache.config import Settings, TLSSettings
from hypercache.errors import ConfigurationError
from hypercache.limits import MEMBER_TEXT_MAX_BYTES
from hypercache.net.addresses import format_address, names_port, parse_address
from hypercache.net.endpoints import OFF, endpoint_string, interface_of, is_same_address, requested_port

CHANNEL_DESCRIPTOR: Final = 3
HANDOVER_DESCRIPTOR: Final = 4
AUDIT_DESCRIPTOR: Final = 5
REMOVED_STATUS: Final = 3
"""The exit status of a worker that was removed from the cluster, and has deleted its data directory."""
DIRECTORY_NAME: Final = "workers"
"""The folder in the proxy's data directory that has those of the workers."""

_HIGHEST_PORT: Final = 65535


class Assignment(msgspec.Struct, frozen=True):
    """A worker's standard input. Unlike its arguments, other users cannot read it."""

    number: int
    settings: Settings  # the proxy's
    parameters: list[tuple[str, str]]  # the values from CONFIG SET that are not cluster-wide
    proxy_id: int
    proxy_name: str
    client_port: tuple[str, int]  # where the supervisor listens (`hypercache.roles.workers.connections.address_of`)
    # The fields of INFO that identify the proxy.
    run_id: str
    started_ms: int
    pid: int
    inherits_audit_file: bool = (
        False  # whether ``audit.file`` names a descriptor of the supervisor, which is now `AUDIT_DESCRIPTOR`
    )
    piped: dict[str, bytes] = {}  # what the supervisor has read from pipes, by path


def as_text(value: Assignment | Settings) -> str:
    """Encode a value as JSON. Unlike msgspec, the standard library accepts file names and passwords that are not UTF-8."""
    return json.dumps(msgspec.to_builtins(value))


def from_text[T](text: str, kind: type[T]) -> T:
    """Decode the result of `as_text`."""
    data: Any = json.loads(text)
    return msgspec.convert(data, kind)


def worker_settings(assignment: Assignment) -> Settings:
    """Return a worker's settings: the proxy's, with an identity, a data directory and a cluster port of its own."""
    settings, number = assignment.settings, assignment.number
    suffix = f"-w{number}"
    node = replace(
        settings.node,
        id=worker_id(assignment.proxy_id, number),
        name=assignment.proxy_name.encode()[: MEMBER_TEXT_MAX_BYTES - len(suffix)].decode(errors="ignore") + suffix,
        data_dir=str(Path(settings.node.data_dir, DIRECTORY_NAME, str(number))),
        advertise=_advertised(settings, number),
    )
    # Only the supervisor has inherited the sockets of systemd.
    resp = replace(settings.resp, listen="0") if settings.resp.listen.strip().startswith("systemd:") else settings.resp
    audit = replace(settings.audit, file=f"/dev/fd/{AUDIT_DESCRIPTOR}") if assignment.inherits_audit_file else settings.audit
    return replace(
        settings,
        audit=audit,
        node=node,
        resp=resp,
        cluster=replace(settings.cluster, listen=_cluster_listen(settings, number)),
        admin=replace(settings.admin, listen=OFF),
        admin_tls=TLSSettings(),
    )


def check_workers(settings: Settings) -> None:
    """Raise ConfigurationError if a proxy's ports rule out its ``proxy.workers``."""
    count = settings.proxy.workers
    if not count:
        return
    resp = endpoint_string(settings.resp.listen, "resp.listen")
    if resp is None:
        raise ConfigurationError("proxy.workers requires a client port, but resp.listen is off")
    if resp.startswith(("ssl:", "tls:")):
        raise ConfigurationError(
            f"proxy.workers cannot serve resp.listen = {settings.resp.listen!r}; for TLS, set resp_tls.certificate"
        )
    for number in range(1, count + 1):
        _advertised(settings, number)
        endpoint = endpoint_string(_cluster_listen(settings, number), "cluster.listen") or ""
        for section in ("resp", "admin"):
            if is_same_address(endpoint, endpoint_string(getattr(settings, section).listen, f"{section}.listen") or ""):
                raise ConfigurationError(
                    f"proxy.workers = {count} needs the {count} ports after cluster.listen, but {section}.listen is one of them"
                )


def _cluster_listen(settings: Settings, number: int) -> str:
    endpoint = endpoint_string(settings.cluster.listen, "cluster.listen") or ""
    if not endpoint.startswith(("tcp:", "tcp6:")):
        raise ConfigurationError("proxy.workers requires a TCP port in cluster.listen, because the workers connect to each other")
    host, port = interface_of(endpoint) or ("::" if endpoint.startswith("tcp6:") else "0.0.0.0"), requested_port(endpoint)  # noqa: S104 - as configured
    return format_address(host, port and _port_after(port, number, "cluster.listen"))


def _advertised(settings: Settings, number: int) -> str:
    if not names_port(settings.node.advertise):
        return settings.node.advertise
    host, port = parse_address(settings.node.advertise)
    return format_address(host, _port_after(port, number, "node.advertise"))


def _port_after(port: int, number: int, setting: str) -> int:
    if port + number > _HIGHEST_PORT:
        raise ConfigurationError(
            f"proxy.workers needs a port per worker after that of {setting}, but a port is at most {_HIGHEST_PORT}"
        )
    return port + number
