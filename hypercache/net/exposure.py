"""Checks that ports reachable from other machines require authentication."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.net.endpoints import endpoint_string, is_loopback

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.config import Settings, TLSSettings
    from hypercache.resp import ServerContext

_log = Logger()

_CLIENT_PORTS: Final = ("resp", "resp_cluster")
_RISKS: Final = {
    **dict.fromkeys(_CLIENT_PORTS, "run any command, including FLUSHALL"),
    "cluster": "join the cluster, and read and change all data",
    "admin": "read the cluster's status and metrics",
}


def check_exposure(
    settings: Settings, sections: Iterable[str] = ("resp", "cluster", "admin"), *, uses_users_file: bool = False
) -> list[str]:
    """Return a warning for each port that other machines can reach over TLS without authentication.

    A server certificate authenticates no client, but released versions accepted it as protection, so their ports still open.
    ``uses_users_file`` says whether the default user comes from ``resp.users_file``. Raises ConfigurationError for any other
    reachable port without authentication.
    """
    warnings: list[str] = []
    if settings.security.insecure:
        return warnings
    for section in sections:
        if not _is_reachable(settings, section) or _has_credentials(settings, section, uses_users_file):
            continue
        listen, tls_section = getattr(settings, section).listen, _tls_section(section)
        tls: TLSSettings = getattr(settings, tls_section)
        advice = (
            f'{_credentials_advice(section, uses_users_file)}require client certificates ({tls_section}.clients = "require"), '
            "listen on a loopback address, or, if the network is trusted, set security.insecure = true"
        )
        if not tls.certificate or section == "remote":
            raise ConfigurationError(
                f"{section}.listen = {listen!r} can be reached from other machines without any protection; {advice}"
            )
        warnings.append(
            f"{section}.listen = {listen!r} has no authentication: {tls_section}.certificate only encrypts, and anyone who can "
            f"reach the port can {_RISKS[section]}; {advice}"
        )
    return warnings


def enforce_exposure(settings: Settings, sections: Iterable[str], *, uses_users_file: bool = False) -> None:
    """Run `check_exposure` and log its warnings."""
    for warning in check_exposure(settings, sections, uses_users_file=uses_users_file):
        _log.warn("{warning}", warning=warning)


def unprotected_ports(settings: Settings, server: ServerContext | None) -> list[str]:
    """Return the sections of the ports that other machines can use now without authentication, even if the settings allow that."""
    is_open = {"cluster": not _has_credentials(settings, "cluster", uses_users_file=False), "admin": True}
    is_open["remote"] = server is not None and server.cluster.remotes is not None and not settings.remote.key_file
    is_open |= dict.fromkeys(_CLIENT_PORTS, server is not None and server.users.is_open)
    return [section for section in is_open if is_open[section] and _is_reachable(settings, section)]


def _tls_section(section: str) -> str:
    return "resp_tls" if section in _CLIENT_PORTS else f"{section}_tls"


def _is_reachable(settings: Settings, section: str) -> bool:
    """Return whether other machines can connect to a port without a client certificate."""
    listen = getattr(settings, section).listen
    # By default, the port for Redis Cluster clients is on the same interface as the main client port.
    endpoint = endpoint_string(listen, f"{section}.listen") if listen.strip() else None
    tls: TLSSettings = getattr(settings, _tls_section(section))
    return endpoint is not None and not is_loopback(endpoint) and not (tls.certificate and tls.clients == "require")


def _has_credentials(settings: Settings, section: str, uses_users_file: bool) -> bool:
    if section == "cluster":
        return settings.security.auth.strip().lower() != "none"
    if section == "remote":
        return bool(settings.remote.key_file)
    if section not in _CLIENT_PORTS:
        return False
    # Imported late: it needs the commands, which `hypercache.framework` must not import.
    from hypercache.net.auth.users_file import UsersFile

    resp = settings.resp
    return bool(resp.password or (uses_users_file and resp.users_file and UsersFile(resp.users_file).requires_login()))


def _credentials_advice(section: str, uses_users_file: bool) -> str:
    if section == "cluster":
        return 'set security.auth = "hmac" with a key file, '
    if section == "remote":
        return "set remote.key_file, "
    if section not in _CLIENT_PORTS:
        return ""
    return "set resp.password, " + ("turn the default user off in resp.users_file, " if uses_users_file else "")
