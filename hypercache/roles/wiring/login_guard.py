"""Keeps the ports between nodes from being a way around a login or a socket's mode: peers must then show a credential."""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.net.auth.certificates import identity_in
from hypercache.net.endpoints import endpoint_string, is_loopback, is_private_socket
from hypercache.net.exposure import has_credentials
from hypercache.net.tls.context import read_certificates
from hypercache.roles.settings.remote_port import has_remote_port

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.config import Settings, TLSSettings
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.resp.acl.users import Users

_log = Logger()

_LOGIN: Final = "a login for clients"
_SOCKET: Final = "a private Unix socket for clients"
_CLIENT_REASONS: Final = (_LOGIN, _SOCKET)  # these apply to the remote port too
_EXPOSED: Final = "a cluster port that other machines can reach"
_MEMBERS_ERROR: Final = (
    "{reason} requires node authentication, but the members have no key and no certificates that name nodes; "
    'run hypercache keygen FILE, and set security.auth = "hmac" and security.key_file on all members'
)
_REMOTE_ERROR: Final = (
    "{reason} requires authentication on the remote port; run hypercache keygen FILE, and set remote.key_file in both clusters"
)


def check_credentials(settings: Settings, role: str) -> None:
    """Raise the ConfigurationError of `LoginGuard.start`, as far as the settings alone show it."""
    reason = _reason_for_proof(settings, role, requires_login=has_credentials(settings, "resp", uses_users_file=role == "node"))
    if reason and _joins_others(settings) and not _has_member_credential(settings):
        raise ConfigurationError(_MEMBERS_ERROR.format(reason=reason))
    has_remote_proof = settings.remote.key_file or _asks_certificates(settings.remote_tls)
    if reason in _CLIENT_REASONS and role == "node" and has_remote_port(settings) and not has_remote_proof:
        raise ConfigurationError(_REMOTE_ERROR.format(reason=reason))


def _has_member_credential(settings: Settings) -> bool:
    if settings.security.auth.strip().lower() != "none":
        return True
    tls = settings.cluster_tls
    return _asks_certificates(tls) and identity_in(read_certificates(tls, "cluster_tls").chain[0]) is not None


def _asks_certificates(tls: TLSSettings) -> bool:
    return bool(tls.certificate) and tls.clients != "none"


def _reason_for_proof(settings: Settings, role: str, *, requires_login: bool) -> str:
    """Return why peers on the cluster port must show a credential; empty if they need not."""
    if settings.security.insecure:
        return ""
    if requires_login or (settings.resp_tls.certificate and settings.resp_tls.clients == "require"):
        return _LOGIN
    # A proxy holds no data, so the nodes decide for it.
    if role == "node" and _has_only_private_sockets(settings):
        return _SOCKET
    # Without TLS, `hypercache.net.exposure` refuses such a port.
    endpoint = endpoint_string(settings.cluster.listen, "cluster.listen")
    return _EXPOSED if settings.cluster_tls.certificate and endpoint is not None and not is_loopback(endpoint) else ""


def _has_only_private_sockets(settings: Settings) -> bool:
    """Return whether a node has client ports, and file modes protect all of them."""
    listens = {f"{section}.listen": getattr(settings, section).listen for section in ("resp", "resp_cluster")}
    endpoints = [endpoint for what, listen in listens.items() if listen.strip() and (endpoint := endpoint_string(listen, what))]
    return bool(endpoints) and all(map(is_private_socket, endpoints))


def _joins_others(settings: Settings) -> bool:
    """Return whether the settings make a process one of several members."""
    return bool(settings.cluster.join) or settings.cluster.bootstrap_expect > 1


class LoginGuard:
    """Makes the ports between nodes require authentication while clients must log in.

    Args:
        cluster: the links of the cluster port.
        has_members: returns whether this process knows other members.
        remote: the links of the remote port, if it is on.
    """

    def __init__(
        self,
        settings: Settings,
        role: str,
        cluster: PeerFactory,
        has_members: Callable[[], bool],
        remote: PeerFactory | None = None,
    ) -> None:
        self._settings = settings
        self._role = role
        self._cluster = cluster
        self._has_members = has_members
        self._remote = remote
        self._required_login: bool | None = None  # at the last update

    def follow(self, users: Users) -> None:
        """`start`, and follow the default user from then on."""
        self.start(requires_login=users.requires_login)
        users.login_refusal = lambda: self._refusal(requires_login=True)
        users.on_change.subscribe(lambda: self._update(requires_login=users.requires_login))

    def start(self, *, requires_login: bool) -> None:
        """Set the gates before the ports open. Raises ConfigurationError if that would lock out members or the other cluster."""
        if refusal := self._refusal(requires_login=requires_login):
            raise ConfigurationError(refusal)
        self._update(requires_login=requires_login)

    def _refusal(self, *, requires_login: bool) -> str:
        reason = _reason_for_proof(self._settings, self._role, requires_login=requires_login)
        if reason and self._cluster.would_lock_out(has_peers=_joins_others(self._settings) or self._has_members()):
            return _MEMBERS_ERROR.format(reason=reason)
        if reason in _CLIENT_REASONS and self._remote is not None and self._remote.would_lock_out(has_peers=True):
            return _REMOTE_ERROR.format(reason=reason)
        return ""

    def _update(self, *, requires_login: bool) -> None:
        if requires_login == self._required_login:
            return
        self._required_login = requires_login
        # A member that runs with `security.insecure`, or an earlier release, can commit a change that this one would refuse.
        if refusal := self._refusal(requires_login=requires_login):
            _log.error("closing the links without proof: {reason}", reason=refusal)
        reason = _reason_for_proof(self._settings, self._role, requires_login=requires_login)
        self._cluster.require_proof(bool(reason))
        if self._remote is not None:
            self._remote.require_proof(reason in _CLIENT_REASONS)
