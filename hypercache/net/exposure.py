"""The rule that other machines can use a port only with a login, unless ``security.insecure`` is set.

`check_exposure` applies it to the settings at start-up. The default user can lose its password later, so the client ports apply it
to each login too (`is_protected`). So does the admin port to each request (`hypercache.admin.guard`).
"""

from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from hypercache.errors import ConfigurationError
from hypercache.net.endpoints import endpoint_string, is_loopback

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.config import Settings, TLSSettings
    from hypercache.resp import ServerContext

_CLIENT_PORTS: Final = ("resp", "resp_cluster")


def check_exposure(settings: Settings, sections: Iterable[str] = ("resp", "cluster"), *, uses_users_file: bool = False) -> None:
    """Raise ConfigurationError if other machines can reach one of these ports, and it has no login.

    ``uses_users_file`` says whether the default user comes from ``resp.users_file``.
    """
    if settings.security.insecure:
        return
    for section in sections:
        if section != "admin" and _is_reachable(settings, section) and not has_credentials(settings, section, uses_users_file):
            raise ConfigurationError(
                f"{section}.listen = {getattr(settings, section).listen!r} can be reached from other machines without any "
                f"protection; {_credentials_advice(section, uses_users_file)}, require client certificates "
                f'({_tls_section(section)}.clients = "require"), listen on a loopback address, or, if the network is trusted, set '
                "security.insecure = true"
            )


def is_protected(settings: Settings, section: str) -> bool:
    """Return whether a port's clients on other machines need a password, because they show no certificate."""
    return not settings.security.insecure and not _requires_certificates(settings, section)


def is_other_machine(address: object) -> bool:
    """Return whether a Twisted address is an IP address outside of the loopback range."""
    try:
        return not ip_address(getattr(address, "host", "")).is_loopback
    except ValueError:
        return False


def unprotected_ports(settings: Settings, server: ServerContext | None) -> list[str]:
    """Return the sections of the ports that ``security.insecure`` opens to other machines now."""
    if not settings.security.insecure:
        return []
    is_open = {"cluster": not has_credentials(settings, "cluster", uses_users_file=False), "admin": True}
    is_open["remote"] = server is not None and server.cluster.remotes is not None and not settings.remote.key_file
    is_open |= dict.fromkeys(_CLIENT_PORTS, server is not None and server.users.is_open)
    return [section for section in is_open if is_open[section] and _is_reachable(settings, section)]


def _tls_section(section: str) -> str:
    return "resp_tls" if section in _CLIENT_PORTS else f"{section}_tls"


def _requires_certificates(settings: Settings, section: str) -> bool:
    tls: TLSSettings = getattr(settings, _tls_section(section))
    return bool(tls.certificate) and tls.clients == "require"


def _is_reachable(settings: Settings, section: str) -> bool:
    """Return whether other machines can connect to a port without a client certificate."""
    listen = getattr(settings, section).listen
    # By default, the port for Redis Cluster clients is on the same interface as the main client port.
    endpoint = endpoint_string(listen, f"{section}.listen") if listen.strip() else None
    return endpoint is not None and not is_loopback(endpoint) and not _requires_certificates(settings, section)


def has_credentials(settings: Settings, section: str, uses_users_file: bool) -> bool:
    """Return whether the settings give a port passwords or keys."""
    if section == "cluster":
        return settings.security.auth.strip().lower() != "none"
    if section == "remote":
        return bool(settings.remote.key_file)
    # Imported late: it needs the commands, which `hypercache.framework` must not import.
    from hypercache.net.auth.users_file import UsersFile

    resp = settings.resp
    default = UsersFile(resp.users_file).read(None).get("default") if uses_users_file and resp.users_file else None
    return bool(resp.password) or not (default is None or (default.enabled and default.nopass))


def _credentials_advice(section: str, uses_users_file: bool) -> str:
    if section == "cluster":
        return 'set security.auth = "hmac" with a key file'
    if section == "remote":
        return "set remote.key_file"
    if not uses_users_file:
        return "set resp.password"
    return "set resp.password, turn the default user off in resp.users_file"
