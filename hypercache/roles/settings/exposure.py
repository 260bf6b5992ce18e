"""Checks that ports reachable from other machines require authentication."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.net.auth.users_file import UsersFile
from hypercache.net.endpoints import endpoint_string, is_loopback

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.config import Settings, TLSSettings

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

    A server certificate authenticates no client, but released versions accepted it as protection, so such ports still open.
    ``uses_users_file`` says whether the default user comes from ``resp.users_file``. Raises ConfigurationError if a reachable port
    has neither authentication nor TLS.
    """
    warnings: list[str] = []
    if settings.security.insecure:
        return warnings
    for section in sections:
        listen = getattr(settings, section).listen
        # By default, the port for Redis Cluster clients is on the same interface as the main client port.
        endpoint = endpoint_string(listen, f"{section}.listen") if listen.strip() else None
        if endpoint is None or is_loopback(endpoint):
            continue
        tls_section = "resp_tls" if section in _CLIENT_PORTS else f"{section}_tls"
        tls: TLSSettings = getattr(settings, tls_section)
        if (tls.certificate and tls.clients == "require") or _has_credentials(settings, section, uses_users_file):
            continue
        advice = (
            f'{_credentials_advice(section, uses_users_file)}require client certificates ({tls_section}.clients = "require"), '
            "listen on a loopback address, or, if the network is trusted, set security.insecure = true"
        )
        if not tls.certificate:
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


def _has_credentials(settings: Settings, section: str, uses_users_file: bool) -> bool:
    if section == "cluster":
        return settings.security.auth.strip().lower() != "none"
    if section not in _CLIENT_PORTS:
        return False
    resp = settings.resp
    return bool(resp.password or (uses_users_file and resp.users_file and UsersFile(resp.users_file).requires_login()))


def _credentials_advice(section: str, uses_users_file: bool) -> str:
    if section == "cluster":
        return 'set security.auth = "hmac" with a key file, '
    if section not in _CLIENT_PORTS:
        return ""
    return "set resp.password, " + ("turn the default user off in resp.users_file, " if uses_users_file else "")
